//! The overview's tables. They only have a "Version" column if their rows differ in it.

use super::{Summary, distinct, with_versions};
use crate::Failure;
use crate::contest::{Contest, LIMIT, RATE, SHARE};
use crate::options::Service::{self, Etcd};
use crate::options::Setting::{self, Cluster};
use crate::peers::Library;
use crate::report::{cell, number, remove_uniform_last_column, table};
use crate::results::{Run, Work};
use crate::services::SERVER;

/// A service, its setting, leasehold's lock, and the name of the other client.
#[derive(Clone, Copy)]
pub(super) struct Pair(pub(super) Service, pub(super) Setting, pub(super) Library, pub(super) &'static str);

/// A workload, and the name of its compared figure.
pub(super) type Figure = (Work, &'static str);

/// A peer's figure.
struct Value {
    median: f64,
    /// The figure as the service's page shows it.
    text: String,
}

/// A figure of leasehold and of another client, from the same run.
struct Comparison<'a> {
    /// The server and the other client, with their versions.
    names: Vec<String>,
    ours: String,
    theirs: String,
    /// The ratio of the medians. Above 1, leasehold is better.
    ratio: String,
    version: &'a str,
}

impl Summary {
    /// Returns a table of ratios, with a row per pair and a column per titled figure.
    pub(super) fn ratios(&self, pairs: &[Pair], columns: &[(&str, Figure)]) -> Result<String, Failure> {
        let mut heads = vec!["Server", "Compared with"];
        heads.extend(columns.iter().map(|column| column.0));
        heads.push("Version");

        let mut rows = vec![heads.into_iter().map(str::to_owned).collect()];
        for &pair in pairs {
            let mut row = self.compare(pair, columns[0].1)?.names;
            let mut versions = Vec::new();
            for &(head, figure) in columns {
                let Comparison { names, ratio, version, .. } = self.compare(pair, figure)?;
                if !row.starts_with(&names) {
                    return Err(
                        format!("{head:?} was measured with other versions: {names:?}; run all.sh").into()
                    );
                }
                row.push(ratio);
                versions.push(version);
            }
            row.push(distinct(versions).join(", "));
            rows.push(row);
        }
        Ok(self.versioned_table(rows))
    }

    /// Returns a table with both sides of each ratio. A row without a title names its server. The
    /// rows of a contention also have the limit.
    pub(super) fn details(
        &self,
        rows: impl IntoIterator<Item = (Option<String>, Pair, Figure)>,
    ) -> Result<String, Failure> {
        let mut heads = vec!["", "Compared with", "leasehold", "The other", "Ratio"];
        let mut lines = Vec::new();
        for (title, pair, figure) in rows {
            let Comparison { mut names, ours, theirs, ratio, version } = self.compare(pair, figure)?;
            if let Some(title) = title {
                names[0] = title;
            }

            let mut line = [names, vec![ours, theirs, ratio]].concat();
            if let (work, RATE) = figure {
                let shares = self.compare(pair, (work, SHARE))?;
                line.push(self.compare(pair, (work, LIMIT))?.ours);
                line.push(format!("{} % and {} %", shares.ours, shares.theirs));
                if lines.is_empty() {
                    heads.extend(["Limit", "Shares of the limit"]);
                }
            }
            line.push(version.to_owned());
            lines.push(line);
        }

        heads.push("Version");
        lines.insert(0, heads.into_iter().map(str::to_owned).collect());
        Ok(self.versioned_table(lines))
    }

    /// Returns a table without a peer, because etcd's clients are measured only with a mutex.
    pub(super) fn alone_on_etcd(&self, setting: Setting, contests: &[Contest]) -> Result<String, Failure> {
        let heads = ["", "Server", "leasehold", "Limit", "Share of the limit", "Version"];
        let mut rows = vec![heads.map(str::to_owned).to_vec()];
        for &contest in contests {
            let work = Work::Contended(contest);
            let run = self.run(Etcd, setting, work)?;
            let text = |name| value(run, Library::Leasehold.name(), (work, name)).map(|value| value.text);
            rows.push(vec![
                contest.title(),
                run.fact(SERVER).unwrap_or_default().to_owned(),
                text(RATE)?,
                text(LIMIT)?,
                text(SHARE)? + " %",
                run.version().to_owned(),
            ]);
        }
        Ok(self.versioned_table(rows))
    }

    /// Formats rows that end with their version. If they all have the same one, the column is left
    /// out, and a caption names the version unless it is the [usual one](Self::usual_version).
    fn versioned_table(&self, mut rows: Vec<Vec<String>>) -> String {
        match remove_uniform_last_column(&mut rows) {
            Some(version) if version != self.usual_version() => {
                format!("{}\nThis table shows leasehold {version}.\n", table(&rows))
            }
            _ => table(&rows),
        }
    }

    fn compare(&self, pair: Pair, figure: Figure) -> Result<Comparison<'_>, Failure> {
        let Pair(service, setting, lock, other) = pair;
        let run = self.run(service, setting, figure.0)?;
        let ours = value(run, lock.name(), figure)?;
        let theirs = value(run, other, figure)?;
        let ratio =
            if figure.1.ends_with("/s") { ours.median / theirs.median } else { theirs.median / ours.median };

        let variant = match (setting, lock) {
            (Cluster, _) => ", 3 members",
            (_, Library::SingleKey) => ", `SingleKeyLock`",
            _ => "",
        };
        let server = run.fact(SERVER).unwrap_or_default().to_owned() + variant;
        Ok(Comparison {
            names: vec![server, with_versions(other, [run])],
            ours: ours.text,
            theirs: theirs.text,
            ratio: number(ratio, 2) + "×",
            version: run.version(),
        })
    }
}

fn value(run: &Run, peer: &str, (work, name): Figure) -> Result<Value, Failure> {
    let missing = || format!("no result of {peer}, {work:?}, {name}; run all.sh");
    let row = run.row(work, peer).ok_or_else(missing)?;
    let column = row.medians.iter().position(|figure| figure.0 == name).ok_or_else(missing)?;
    Ok(Value { median: row.medians[column].1, text: cell(row, column) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Service::ZooKeeper;
    use crate::results::{Results, Row, Sample};

    #[test]
    fn ratio_is_above_one_if_leasehold_is_better() {
        let samples = [("leasehold", 2.0), ("Curator", 3.0)].map(|(peer, value)| Sample {
            work: Work::Free,
            peer: peer.into(),
            values: vec![("ms".into(), value), (RATE.into(), value)],
        });
        let facts = vec![(SERVER.into(), "ZooKeeper 3".into()), ("Curator".into(), "5, Java 17".into())];
        let runs = vec![Run { setting: Cluster, facts, rows: Row::from_samples(&samples) }];
        let summary = Summary([(ZooKeeper, Results { runs })].into());
        let curator = |setting| Pair(ZooKeeper, setting, Library::Leasehold, "Curator");

        let time = summary.compare(curator(Cluster), (Work::Free, "ms")).unwrap();
        let rate = summary.compare(curator(Cluster), (Work::Free, RATE)).unwrap();
        assert_eq!([time.ratio, rate.ratio], ["1.5×", "0.67×"]);
        assert_eq!(time.names, ["ZooKeeper 3, 3 members", "Curator 5"]);
        assert!(summary.compare(curator(Setting::Network), (Work::Free, "ms")).is_err());
    }

    #[test]
    fn a_table_has_a_version_column_only_if_its_rows_differ() {
        let facts = vec![("leasehold".into(), "2.0".into())];
        let samples =
            [Sample { work: Work::Free, peer: "leasehold".into(), values: vec![("ms".into(), 1.0)] }];
        let runs = vec![Run { setting: Cluster, facts, rows: Row::from_samples(&samples) }];
        let summary = Summary([(ZooKeeper, Results { runs })].into());
        let table = |first: &str, second: &str| {
            let rows = [["x", "Version"], ["a", first], ["b", second]];
            summary.versioned_table(rows.map(|row| row.map(str::to_owned).to_vec()).to_vec())
        };

        let without_column = "| x |\n| - |\n| a |\n| b |\n";
        assert_eq!(table("2.0", "2.0"), without_column);
        assert_eq!(table("1.0", "1.0"), format!("{without_column}\nThis table shows leasehold 1.0.\n"));
        assert!(table("1.0", "2.0").ends_with("| a | 1.0     |\n| b | 2.0     |\n"));
    }
}
