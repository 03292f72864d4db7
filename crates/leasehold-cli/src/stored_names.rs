//! Output formats for the names of stored data.

use leasehold::Error;
use leasehold::admin::{Admin, Stored};
use serde_json::{Value, json};

use crate::contender::RecipeArg;
use crate::denials::Denials;
use crate::occurrence::MAX_SHOWN_RECORDS;
use crate::output;

/// The names of a namespace's stored data, sorted within each kind.
#[derive(Debug, Default)]
pub(crate) struct StoredNames {
    names: Vec<(Stored, String)>,
}

impl StoredNames {
    /// Reads the names that start with `prefix`, limited to `recipe` if one is given.
    pub(crate) async fn read(
        admin: &Admin,
        recipe: Option<RecipeArg>,
        prefix: &str,
        denials: &mut Denials,
    ) -> Result<Self, Error> {
        let kinds: &[Stored] = match recipe {
            None => Stored::ALL,
            Some(RecipeArg::Once) => &[Stored::Record],
            Some(RecipeArg::Schedule) => &[Stored::Schedule],
            Some(RecipeArg::DoubleBarrier) => &[Stored::DoubleBarrier],
            Some(_) => &[],
        };

        let mut names = Vec::new();
        for &kind in kinds {
            let listed = admin.stored(kind, prefix).await;
            let names_of_kind = denials.skip(format!("the stored {} names", cli_name(kind)), listed)?;
            names.extend(names_of_kind.into_iter().map(|name| (kind, name)));
        }
        Ok(Self { names })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns a document per name.
    pub(crate) fn json(&self) -> impl Iterator<Item = Value> {
        self.names.iter().map(|(kind, name)| json!({ "stored": cli_name(*kind), "name": name }))
    }

    /// Returns a table, or `None` if there are no names. A job with many records is collapsed into
    /// one row.
    pub(crate) fn table(&self) -> Option<String> {
        if self.is_empty() {
            return None;
        }

        let row = |kind: Stored, name: &str| vec![cli_name(kind), name.to_owned()];
        let mut rows = vec![vec!["STORED".to_owned(), "NAME".to_owned()]];
        for names in self.names.chunk_by(|a, b| job_of(a).is_some() && job_of(a) == job_of(b)) {
            if names.len() > MAX_SHOWN_RECORDS
                && let Some(job) = names.first().and_then(job_of)
            {
                rows.push(row(Stored::Record, &format!("{job}/* ({} records)", names.len())));
            } else {
                rows.extend(names.iter().map(|(kind, name)| row(*kind, name)));
            }
        }

        Some(output::table(&rows))
    }
}

/// Returns the part of a record's name before the occurrence.
fn job_of((kind, name): &(Stored, String)) -> Option<&str> {
    if *kind != Stored::Record {
        return None;
    }

    let (job, _occurrence) = name.split_once('/')?;
    Some(job)
}

/// Returns a single word, like the name of a recipe.
pub(crate) fn cli_name(kind: Stored) -> String {
    kind.to_string().replace(' ', "-")
}
