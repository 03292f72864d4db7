//! The conformance suite for the group.
//!
//! The cases prove:
//!
//! * All observers eventually see the same members, in the order they joined.
//! * A membership ends permanently with its session. The member and all observers are notified.
//! * Replaying the events gives the member list, even after many concurrent changes.
//! * Foreign data and entries with foreign values are not members.
//! * A persistent member keeps rejoining with its latest value until it leaves or is dropped. Its
//!   work continues if the membership is lost, and stops when it ends for good.
//! * Streams are silent during network partitions and restarts, then deliver the latest state.
//! * Invalid names, oversized values and calls after a shutdown fail.
//! * A cancelled join leaves no entry. A cancelled change or release continues.

use std::assert_matches;
use std::collections::HashMap;
use std::time::Duration;

use leasehold_core::backend::{KeyKind, Mode, NewEntry};
use leasehold_core::group::{Group, GroupEvent, GroupEventStream, Member, MemberId, MemberStream};
use leasehold_core::{ErrorKind, LossReason};
use tokio::time::{sleep, timeout};

use super::table;
use crate::fixture::{
    Fixture, TEST_TIMEOUT, assert_fails, assert_fails_for, joined, new_attempt, next_matching, soon, spawn,
};
use crate::polls::poll_times;

table! {
    all_watchers_see_members_join_change_value_and_leave
    a_member_crash_emits_a_left_event [63]
    replaying_events_reconstructs_the_member_list
    foreign_entries_are_not_members [13]
    a_lost_membership_is_reported_and_stays_lost
    a_persistent_member_rejoins_after_session_loss
    a_persistent_member_keeps_working_across_rejoins_until_shutdown
    streams_survive_disconnects_and_restarts [61]
    bad_names_large_values_and_calls_after_shutdown_fail
    membership_calls_can_be_dropped_at_every_poll
}

fn values(members: &[Member]) -> Vec<String> {
    members.iter().map(|member| String::from_utf8_lossy(member.value()).into_owned()).collect()
}

/// Waits until the stream shows members with these values, in this order.
async fn wait_for_members(stream: &mut MemberStream, expected: &[&str]) -> Vec<Member> {
    let what = format!("the members are {expected:?}");
    next_matching(stream, &what, |members| values(members) == expected).await
}

async fn all_watchers_see_members_join_change_value_and_leave(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let outsider = fixture.coordinator().await;
    let mut streams = [&coordinator, &other, &outsider]
        .map(|coordinator| coordinator.group("one").watch().expect("a valid name"));
    for stream in &mut streams {
        assert_eq!(soon("the first state", stream.next()).await, Some(Vec::new()));
    }

    let a = coordinator.group("one").join("a").await.expect("joined");
    let b = other.group("one").join("b").await.expect("joined");
    let again = coordinator.group("one").join("a too").await.expect("joined");
    assert!(a.id() != again.id() && a.is_held());
    assert!(a.fencing_token() < b.fencing_token() && b.fencing_token() < again.fencing_token());

    for stream in &mut streams {
        let members = wait_for_members(stream, &["a", "b", "a too"]).await;
        assert_eq!(members.iter().map(|m| m.id()).collect::<Vec<_>>(), [a.id(), b.id(), again.id()]);
        assert_eq!(members[1].fencing_token(), b.fencing_token());
        assert_eq!(members[0].holder().pid, std::process::id());
    }
    assert_eq!(values(&coordinator.group("one").members().await.expect("answered")), ["a", "b", "a too"]);
    assert!(coordinator.group("two").members().await.expect("answered").is_empty());

    b.set_value("b changed").await.expect("changed");
    let seen = other.group("one").members().await.expect("answered");
    assert_eq!(values(&seen), ["a", "b changed", "a too"], "a member sees its own change immediately");

    a.release().await.expect("released");
    for stream in &mut streams {
        let members = wait_for_members(stream, &["b changed", "a too"]).await;
        assert_eq!(members[0].id(), b.id(), "a new value keeps the member id");
    }

    drop(b);
    drop(again);
    for stream in &mut streams {
        wait_for_members(stream, &[]).await;
    }
    fixture.wait_until_empty().await;
}

async fn a_member_crash_emits_a_left_event(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let mut killable = fixture.killable_coordinator().await;
    let dead = killable.coordinator.group("one").join("dead").await.expect("joined");
    let alive = coordinator.group("one").join("alive").await.expect("joined");
    let mut events = coordinator.group("one").events().expect("a valid name");
    for expected in [&dead, &alive] {
        let event = soon("an event for each existing member", events.next()).await;
        assert_matches!(event, Some(GroupEvent::Joined(member)) if member.id() == expected.id());
    }
    killable.kill();
    let event = soon("its session ends", events.next()).await;
    assert_matches!(event, Some(GroupEvent::Left(member)) if member.id() == dead.id());
    assert_eq!(values(&coordinator.group("one").members().await.expect("answered")), ["alive"]);
    assert!(alive.is_held() && !dead.is_held());
    alive.release().await.expect("released");
    fixture.wait_until_empty().await;
}

/// The member list that results from replaying events.
#[derive(Default)]
struct ReplayedMembers(HashMap<MemberId, Member>);

impl ReplayedMembers {
    fn apply(&mut self, event: GroupEvent) {
        match event {
            GroupEvent::Joined(member) => {
                assert!(self.0.insert(member.id(), member).is_none(), "a joining member is new");
            }
            GroupEvent::Changed(member) => {
                let before = self.0.insert(member.id(), member.clone()).expect("a changed member exists");
                assert_ne!(before, member, "a change event changes the member");
            }
            GroupEvent::Left(member) => {
                assert!(self.0.remove(&member.id()).is_some(), "a leaving member exists");
            }
        }
    }

    fn matches(&self, members: &[Member]) -> bool {
        self.0.len() == members.len() && members.iter().all(|m| self.0.get(&m.id()) == Some(m))
    }

    async fn replay_until(&mut self, events: &mut GroupEventStream, members: &[Member]) {
        soon("the replayed events match the members", async {
            while !self.matches(members) {
                self.apply(events.next().await.expect("the coordinator is not shut down"));
            }
        })
        .await;
    }

    /// Replays events until the result equals the current members and satisfies `predicate`.
    ///
    /// Rereads the members each time. Sessions can end at any moment, so the events may skip a
    /// state that was read earlier.
    async fn catch_up(
        &mut self,
        events: &mut GroupEventStream,
        group: &Group,
        predicate: impl Fn(&[Member]) -> bool + Sync,
    ) {
        soon("the replayed events match the current members", async {
            loop {
                // Keep waiting if the read fails.
                if let Ok(members) = group.members().await
                    && predicate(&members)
                    && self.matches(&members)
                {
                    return;
                }
                if let Ok(event) = timeout(Duration::from_millis(20), events.next()).await {
                    self.apply(event.expect("the coordinator is not shut down"));
                }
            }
        })
        .await;
    }
}

async fn replaying_events_reconstructs_the_member_list(fixture: Fixture) {
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    let early = coordinators[0].group("one").join("early").await.expect("joined");
    let mut followers: Vec<_> = coordinators
        .iter()
        .map(|coordinator| {
            (coordinator.group("one").events().expect("a valid name"), ReplayedMembers::default())
        })
        .collect();

    for round in 0..4 {
        let busy = coordinators.iter().enumerate().map(|(number, coordinator)| {
            let group = coordinator.group("one");
            spawn(async move {
                let mut stay = Vec::new();
                for step in 0..6 {
                    let member = group.join(format!("{round}.{number}.{step}")).await.expect("joined");
                    match step % 3 {
                        0 => member.release().await.expect("released"),
                        1 => {
                            member.set_value(format!("{round}.{number}.{step}!")).await.expect("changed");
                            stay.push(member);
                        }
                        _ => stay.push(member),
                    }
                }
                stay
            })
        });

        let mut there = Vec::new();
        for busy in busy.collect::<Vec<_>>() {
            there.extend(joined("all have worked", busy).await);
        }
        early.set_value(format!("early, round {round}")).await.expect("changed");

        // The session that wrote last has seen all earlier writes once it sees all members.
        let mut watch = coordinators[0].group("one").watch().expect("a valid name");
        let mut state = next_matching(&mut watch, "all members are visible", |state| {
            state.len() == there.len() + 1
                && state.iter().filter(|member| member.value().ends_with(b"!")).count() == 6
                && *state[0].value() == format!("early, round {round}")
        })
        .await;
        for (events, replayed) in &mut followers {
            replayed.replay_until(events, &state).await;
        }

        drop(there);
        state.truncate(1);
        for (events, replayed) in &mut followers {
            replayed.replay_until(events, &state).await;
        }
    }

    early.release().await.expect("released");
    fixture.wait_until_empty().await;
}

async fn foreign_entries_are_not_members(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let path = fixture.path_of(KeyKind::Group, "one");
    fixture.service.insert_foreign_data(&path).await;
    let foreign = fixture.list_keys().await;

    let mut events = coordinator.group("one").events().expect("a valid name");
    let member = coordinator.group("one").join("a").await.expect("foreign data does not block joining");

    // Add a well-formed entry with a value that is not a member's value.
    let session = fixture.direct_session().await;
    let attempt = new_attempt();
    let value = b"\xff\0 nothing of ours"[..].into();
    let entry = NewEntry { attempt, mode: Mode::Shared, value, only_if_free: false };
    session.queue(&path).enqueue(entry).await.expect("placed");
    fixture.observer().await.wait_for_len_of(KeyKind::Group, "one", 2).await;

    let last = coordinator.group("one").join("b").await.expect("joined");
    for expected in [&member, &last] {
        let event = soon("an event", events.next()).await;
        assert_matches!(event, Some(GroupEvent::Joined(seen)) if seen.id() == expected.id());
    }
    assert_eq!(values(&coordinator.group("one").members().await.expect("answered")), ["a", "b"]);

    session.close().await;
    last.set_value("still b").await.expect("changed");
    let event = soon("an event", events.next()).await;
    assert_matches!(event, Some(GroupEvent::Changed(seen)) if seen.id() == last.id(), "the foreign entry causes no event");

    member.release().await.expect("released");
    last.release().await.expect("released");
    assert_eq!(fixture.list_keys().await, foreign, "foreign data is unchanged");
}

async fn a_lost_membership_is_reported_and_stays_lost(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let member = coordinator.group("one").join("a").await.expect("joined");
    let mut watch = other.group("one").watch().expect("a valid name");
    wait_for_members(&mut watch, &["a"]).await;
    fixture.expire(&coordinator).await;
    soon("the loss is reported", member.lost()).await;
    wait_for_members(&mut watch, &[]).await;
    assert_fails(member.set_value("b").await, ErrorKind::Lost);
    let next = soon("the next session", coordinator.group("one").join("c")).await.expect("joined");
    assert!(!member.is_held() && next.id() != member.id());
    assert!(next.fencing_token() > member.fencing_token());
    assert!(member.release().await.expect_err("lost").loss_reason().is_some());
    wait_for_members(&mut watch, &["c"]).await;
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

async fn a_persistent_member_rejoins_after_session_loss(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let mut watch = other.group("one").watch().expect("a valid name");

    let persistent = coordinator.group("one").join_persistent("a").await.expect("joined");
    let dropped = coordinator.group("one").join_persistent("dropped").await.expect("joined");
    let first = wait_for_members(&mut watch, &["a", "dropped"]).await[0].id();
    assert_eq!(persistent.id(), Some(first));

    let left = persistent.ended();
    let given_up = dropped.ended();
    drop(dropped);
    let reported = soon("the end is reported", given_up).await;
    assert_eq!(
        (reported.kind(), reported.loss_reason()),
        (ErrorKind::Lost, Some(LossReason::Released)),
        "{reported}"
    );

    persistent.set_value("b");
    wait_for_members(&mut watch, &["b"]).await;

    fixture.expire(&coordinator).await;
    let has_rejoined = |members: &Vec<Member>| members.first().is_some_and(|member| member.id() != first);
    let second = next_matching(&mut watch, "the member rejoins", has_rejoined).await.remove(0);
    assert_eq!(second.value(), "b", "the newest value");

    persistent.set_value("c");
    wait_for_members(&mut watch, &["c"]).await;
    assert_eq!(persistent.id(), Some(second.id()));

    persistent.release().await.expect("released");
    let reported = soon("the end is reported", left).await;
    assert_eq!(
        (reported.kind(), reported.loss_reason()),
        (ErrorKind::Lost, Some(LossReason::Released)),
        "{reported}"
    );
    wait_for_members(&mut watch, &[]).await;

    // A shutdown notifies a persistent member and does not wait for it.
    let last = coordinator.group("one").join_persistent("last").await.expect("joined");
    wait_for_members(&mut watch, &["last"]).await;
    let ended = last.ended();
    coordinator.shutdown(TEST_TIMEOUT).await.expect("the member does not block the shutdown");
    assert_eq!(soon("the end is reported", ended).await.kind(), ErrorKind::Closed);

    assert_eq!(last.id(), None);
    last.release().await.expect("there is nothing to leave");
    wait_for_members(&mut watch, &[]).await;
    fixture.wait_until_empty().await;
}

async fn a_persistent_member_keeps_working_across_rejoins_until_shutdown(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let observer = fixture.coordinator().await;
    let mut watch = observer.group("one").watch().expect("a valid name");
    let join = async || coordinator.group("one").join_persistent("a").await.expect("joined");

    let work = join().await.with(async |membership| {
        let first = membership.id();
        fixture.expire(&coordinator).await;
        membership.set_value("b");
        let has_rejoined = |members: &Vec<Member>| values(members) == ["b"] && Some(members[0].id()) != first;
        next_matching(&mut watch, "the member rejoins", has_rejoined).await;
        "done"
    });
    assert_eq!(work.await.expect("losing the session is not an error"), "done");
    wait_for_members(&mut watch, &[]).await;

    let working = join().await;
    let late = join().await;
    wait_for_members(&mut watch, &["a", "a"]).await;

    let work = soon("the work stops", working.with(async |_| std::future::pending::<()>().await));
    let (worked, shutdown) = tokio::join!(work, coordinator.shutdown(TEST_TIMEOUT));
    shutdown.expect("the members do not block the shutdown");
    assert_fails(worked, ErrorKind::Closed);

    soon("the end is reported", late.ended()).await;
    assert_fails(late.with(async |_| panic!("the work was called")).await, ErrorKind::Closed);
    wait_for_members(&mut watch, &[]).await;
}

async fn streams_survive_disconnects_and_restarts(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let mut events = other.group("one").events().expect("a valid name");
    let mut watch = other.group("one").watch().expect("a valid name");
    let mut replayed = ReplayedMembers::default();

    let group = coordinator.group("one");
    let persistent = group.join_persistent("a").await.expect("joined");
    replayed.catch_up(&mut events, &group, |members| members.len() == 1).await;
    let before = persistent.id();

    // Disconnect until the sessions have expired.
    fixture.service.cut().await;
    sleep(fixture.longer_than_the_ttl()).await;
    fixture.service.heal().await;
    let is_another = |members: &[Member]| members.len() == 1 && Some(members[0].id()) != before;
    replayed.catch_up(&mut events, &group, is_another).await;

    fixture.service.restart().await;
    persistent.set_value("b");
    replayed.catch_up(&mut events, &group, |members| members.len() == 1 && members[0].value() == "b").await;
    wait_for_members(&mut watch, &["b"]).await;

    persistent.release().await.expect("released");
    replayed.replay_until(&mut events, &[]).await;
    fixture.wait_until_empty().await;
}

async fn bad_names_large_values_and_calls_after_shutdown_fail(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    for name in ["", "a\nb", &"x".repeat(256)] {
        let group = coordinator.group(name);
        assert_fails(group.join("a").await, ErrorKind::InvalidName);
        assert_fails(group.join_persistent("a").await, ErrorKind::InvalidName);
        assert_fails(group.members().await, ErrorKind::InvalidName);
        assert_fails(group.watch(), ErrorKind::InvalidName);
        assert_fails_for(group.events(), ErrorKind::InvalidName, name);
    }

    let huge = vec![0xff_u8; 1_000_000];
    assert_fails(coordinator.group("one").join(huge.clone()).await, ErrorKind::TooLarge);

    let member = coordinator.group("one").join("a").await.expect("joined");
    assert_fails(member.set_value(huge).await, ErrorKind::TooLarge);
    assert_eq!(
        values(&coordinator.group("one").members().await.expect("answered")),
        ["a"],
        "the value is unchanged"
    );
    assert!(member.is_held());
    member.release().await.expect("released");

    let mut watch = coordinator.group("one").watch().expect("a valid name");
    coordinator.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    soon("the stream ends", async { while watch.next().await.is_some() {} }).await;
    assert_fails(coordinator.group("one").join("a").await, ErrorKind::Closed);
    assert_fails(coordinator.group("one").members().await, ErrorKind::Closed);
    fixture.wait_until_empty().await;
}

async fn membership_calls_can_be_dropped_at_every_poll(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let group = coordinator.group("one");
    let poll_interval = Duration::from_micros(150);

    let join = async || group.join("a").await.expect("joined");
    // Members don't block each other, so there is nothing to probe.
    fixture.drop_acquisition_at_every_poll(poll_interval, join, async || ()).await;

    for polls in 1..12 {
        if let Some(persistent) = poll_times(group.join_persistent("a"), polls, poll_interval).await {
            let leaving = persistent.expect("joined").release();
            if let Some(left) = poll_times(leaving, polls, poll_interval).await {
                left.expect("left");
            }
        }
    }
    fixture.wait_until_empty().await;

    let member = group.join("a").await.expect("joined");
    for polls in 1..12 {
        // A polled change continues, and is applied before the next change.
        if let Some(changed) = poll_times(member.set_value(format!("{polls}")), polls, poll_interval).await {
            changed.expect("changed");
        }
        let mut watch = group.watch().expect("a valid name");
        wait_for_members(&mut watch, &[&polls.to_string()]).await;
    }

    if let Some(released) = poll_times(member.release(), 1, poll_interval).await {
        released.expect("released");
    }
    fixture.wait_until_empty().await;
}
