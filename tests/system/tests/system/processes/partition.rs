//! The division of items among the members of a group.

use std::collections::BTreeSet;

use futures::future::{FutureExt, select_all};

use super::process::{Process, SHORT_TTL, Service, on_every_service};

on_every_service!(every_item_has_one_owner);

/// A process that has a share of the items.
struct Participant {
    process: Process,
    owns: BTreeSet<String>,
}

impl Participant {
    async fn read_events(&mut self) {
        let outcome = self.process.receive("p").await;
        self.note(&outcome);
    }

    fn note(&mut self, outcome: &str) {
        let fits = match outcome.split_once(' ') {
            Some(("owns", item)) => self.owns.insert(item.to_owned()),
            Some(("gave", item)) => self.owns.remove(item),
            _ => false,
        };
        assert!(fits, "{outcome}: {:?}", self.owns);
    }

    /// Stops participating. All items must be released before the worker reports `over`.
    async fn stop(&mut self) {
        self.process.send("p stop").await;
        loop {
            match self.process.receive("p").await.as_str() {
                "over" => break,
                outcome => self.note(outcome),
            }
        }
        assert!(self.owns.is_empty(), "{:?}", self.owns);
    }
}

/// Reads events until every item has an owner and every process has an item.
async fn wait_until_assigned(sharing: &mut [Participant], items: usize) {
    let all = |sharing: &[Participant]| {
        let owned: BTreeSet<_> = sharing.iter().flat_map(|sharing| &sharing.owns).collect();
        owned.len() == items && sharing.iter().all(|sharing| !sharing.owns.is_empty())
    };
    while !all(sharing) {
        select_all(sharing.iter_mut().map(|sharing| sharing.read_events().boxed())).await;
    }
}

/// The workers themselves check that no item has two owners.
async fn every_item_has_one_owner(service: Service) {
    const ITEMS: usize = 40;
    let dir = tempfile::tempdir().expect("a directory");
    let items: Vec<_> = (0..ITEMS).map(|item| format!("item-{item}")).collect();
    let run = format!("p partition run shards {} {}", dir.path().display(), items.join(" "));

    let mut sharing = Vec::new();
    for _ in 0..3 {
        let mut process = service.process(SHORT_TTL).await;
        process.send(&run).await;
        sharing.push(Participant { process, owns: BTreeSet::new() });
        wait_until_assigned(&mut sharing, ITEMS).await;
    }

    // The items of a killed process are reassigned.
    let killed = sharing.remove(0);
    assert!(!killed.owns.is_empty());
    killed.process.kill().await;
    wait_until_assigned(&mut sharing, ITEMS).await;

    // So are the items of a process that stops cleanly.
    sharing.remove(0).stop().await;
    wait_until_assigned(&mut sharing, ITEMS).await;
    sharing[0].stop().await;
}
