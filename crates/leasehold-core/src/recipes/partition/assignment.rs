//! Assignment of items to members by rendezvous hashing.
//!
//! Every process computes the same weight for each pair of item and member, at the cost of a hash
//! per pair. An item belongs to the member with the highest weight (Thaler and Ravishankar, "Using
//! name-based mappings to increase hit rates", 1998). A new member takes its share from all
//! members, and nothing else moves. A leaving member's items are spread over the rest.
//!
//! The hash is SipHash-2-4 with an all-zero key, over the bytes of the member's id and the item. It
//! must never change, because processes with different library versions must agree. `std::hash`
//! guarantees neither stable hashers nor a stable input encoding.

use std::collections::BTreeSet;
use std::hash::Hasher;
use std::sync::Arc;

use siphasher::sip::SipHasher24;

use crate::recipes::group::MemberId;

/// Returns the items assigned to `own`, or none if `own` is not in `members`.
pub(super) fn assigned(
    items: &BTreeSet<Arc<str>>,
    members: &[MemberId],
    own: MemberId,
) -> BTreeSet<Arc<str>> {
    if !members.contains(&own) {
        return BTreeSet::new();
    }
    let rivals: Vec<_> = members.iter().filter(|id| **id != own).map(|id| EligibleMember::new(*id)).collect();
    let own = EligibleMember::new(own);
    items.iter().filter(|item| own.beats(item, &rivals)).cloned().collect()
}

/// A member that takes items, and the text of its id.
struct EligibleMember {
    id: MemberId,
    text: String,
}

impl EligibleMember {
    fn new(id: MemberId) -> Self {
        Self { id, text: id.to_string() }
    }

    /// Hashes the id and the item. The id has a fixed length, so no two pairs have the same bytes.
    fn weight(&self, item: &str) -> u64 {
        let mut hasher = SipHasher24::new();
        hasher.write(self.text.as_bytes());
        hasher.write(item.as_bytes());
        hasher.finish()
    }

    /// Stops at the first heavier rival, so it needs O(log n) hashes on average.
    fn beats(&self, item: &str, rivals: &[Self]) -> bool {
        let own = (self.weight(item), self.id);
        rivals.iter().all(|rival| (rival.weight(item), rival.id) <= own)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn member(number: u64) -> EligibleMember {
        EligibleMember::new(MemberId::from_attempt(
            format!("{:032x}", u128::from(number) << 64 | 1).parse().unwrap(),
        ))
    }

    fn items(count: usize) -> Vec<String> {
        (0..count).map(|number| format!("item {number}")).collect()
    }

    fn owners(items: &[String], members: &[EligibleMember]) -> Vec<MemberId> {
        items
            .iter()
            .map(|item| members.iter().find(|member| member.beats(item, members)).unwrap().id)
            .collect()
    }

    #[test]
    fn weights_are_stable_across_versions() {
        // Computed by another implementation of SipHash-2-4. Changing these weights would make
        // library versions disagree.
        assert_eq!(member(1).weight("item 1"), WEIGHTS[0]);
        assert_eq!(member(0xfedc_ba98).weight("naïve/锁"), WEIGHTS[1]);
        assert_eq!(member(0).weight(""), WEIGHTS[2]);
    }

    const WEIGHTS: [u64; 3] =
        [2_102_107_414_124_050_822, 16_147_500_709_019_242_077, 12_620_100_786_579_741_645];

    #[test]
    fn new_member_takes_its_share_and_nothing_else_moves() {
        let items = items(10_000);
        let members = (0..9).map(member).collect::<Vec<_>>();
        let before = owners(&items, &members[..8]);
        let after = owners(&items, &members);
        let moved: Vec<_> = before.iter().zip(&after).filter(|(before, after)| before != after).collect();
        assert!(moved.iter().all(|(_, to)| **to == members[8].id), "items move only to the new member");
        // A ninth of 10,000 is 1,111; its standard deviation 31.
        assert!((950..1270).contains(&moved.len()), "{}", moved.len());
        let mut shares = HashMap::new();
        before.iter().for_each(|owner| *shares.entry(owner).or_insert(0) += 1);
        // 1,250 each, with a standard deviation of 33.
        assert!(shares.len() == 8 && shares.values().all(|share| (1080..1420).contains(share)), "{shares:?}");
    }

    #[test]
    fn owner_ignores_member_order_and_is_none_without_members() {
        let items = items(100);
        let mut members: Vec<_> = (0..5).map(member).collect();
        let forward = owners(&items, &members);
        members.reverse();
        assert_eq!(forward, owners(&items, &members));
        assert!(assigned(&["a".into()].into(), &[], members[0].id).is_empty());
    }
}
