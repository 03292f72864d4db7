//! Compares the SQL schema of a sample with the one that today's code creates.

use std::collections::BTreeSet;

/// Fails unless both databases have the same definitions, apart from comments and white space.
#[track_caller]
pub(crate) fn assert_same_schema(in_sample: &[String], in_new_database: &[String]) {
    let old: BTreeSet<_> = in_sample.iter().map(|sql| normalise(sql)).collect();
    let new: BTreeSet<_> = in_new_database.iter().map(|sql| normalise(sql)).collect();
    assert!(!old.is_empty(), "the sample has no schema");

    assert!(
        old == new,
        "The SQL schema has changed, but leasehold only creates it in new databases, so existing ones would \
         never get this change. Either undo it, or give the schema a new version and add a tested migration \
         and a new sample. Never edit the old sample. See \"Stored data\" in CONTRIBUTING.md.\n\
         Only in the sample: {:#?}\nOnly in a new database: {:#?}",
        old.difference(&new).collect::<Vec<_>>(),
        new.difference(&old).collect::<Vec<_>>(),
    );
}

fn normalise(sql: &str) -> String {
    sql.lines().map(without_comment).flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

fn without_comment(line: &str) -> &str {
    let mut before_dashes = line.match_indices("--").map(|(at, _)| &line[..at]);
    // After an odd number of quotes, the dashes are part of a string.
    before_dashes.find(|code| code.matches('\'').count().is_multiple_of(2)).unwrap_or(line)
}
