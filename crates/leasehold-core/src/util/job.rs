//! Ids that let tools recognise the entries created by a process and its descendants.
//!
//! Host names and process ids aren't unique across containers, so each process generates a random
//! id. `leasehold run` passes its ids on to the command it runs. They never affect who is granted a
//! lock.

use std::sync::{Arc, LazyLock};

use crate::util::environment::RandomSource;

/// The environment variable through which a process passes its [`job_ids`] to its descendants. The
/// value comes from the nearest ancestor that set it.
pub const JOB_VARIABLE: &str = "LEASEHOLD_JOB";

/// The maximum number of ids in an entry.
const MAX_IDS: usize = 8;

const ID_DIGITS: usize = 12;
const ID_BITS: u32 = 4 * ID_DIGITS as u32;

/// Returns a dot-separated list of the ids in [`JOB_VARIABLE`], followed by this process's id.
pub fn job_ids() -> Arc<str> {
    static IDS: LazyLock<Arc<str>> = LazyLock::new(|| {
        let random = RandomSource::system().next_u64().unwrap_or_default();
        let own = random >> (u64::BITS - ID_BITS);

        let inherited = std::env::var(JOB_VARIABLE).unwrap_or_default();
        append(&inherited, &format!("{own:0ID_DIGITS$x}")).into()
    });
    IDS.clone()
}

/// Returns `true` if `ids` are the [`job_ids`] of one of this process's ancestors.
pub(crate) fn are_ids_of_ancestor(ids: &str) -> bool {
    let own_ids = job_ids();
    let mut inherited = own_ids.rsplit('.').skip(1);

    let creator = ids.rsplit('.').next();
    inherited.any(|id| Some(id) == creator)
}

fn append(inherited: &str, own: &str) -> String {
    let is_valid = |id: &&str| id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let ids: Vec<_> = inherited.split('.').filter(is_valid).chain([own]).collect();

    let first_kept = ids.len().saturating_sub(MAX_IDS);
    ids[first_kept..].join(".")
}

#[cfg(test)]
#[test]
fn append_drops_invalid_ids_and_caps_the_list() {
    let outer = "0123456789ab";
    let own = "ffffffffffff";
    assert_eq!(append("", own), own);
    assert_eq!(append(&format!("x&recovery=1.{outer}."), own), format!("{outer}.{own}"));
    assert_eq!(append(&[outer; 20].join("."), own), format!("{}.{own}", [outer; MAX_IDS - 1].join(".")));
}
