//! Read-only connections and minimum permissions.

use std::time::Duration;

use leasehold_core::admin::Recipe;
use leasehold_core::backend::KeyPath;
use leasehold_core::register::RegisterEvent;
use leasehold_core::{Coordinator, ErrorKind, Timetable};

use super::helpers::{BusyLock, PASSWORD, access, assert_short_error, builder};
use crate::contract::Access;
use crate::fixture::{Fixture, Release, next_matching, soon, wait_until, write_raw};

const NAME: &str = "a";

/// Creates a busy lock, a leader, a record, a schedule and a register.
async fn create_state(coordinator: &Coordinator) -> (BusyLock, impl Release + use<>) {
    coordinator.register(NAME).write("value").await.expect("written");
    coordinator.once(NAME).occurrence("1").run(async |_| Ok::<_, !>(())).await.expect("run").expect("done");
    deploy_schedule(coordinator).await;
    (
        BusyLock::new(NAME, coordinator, coordinator).await,
        coordinator.election(NAME).value("first").campaign().await.expect("elected"),
    )
}

/// Runs a schedule until its state exists.
async fn deploy_schedule(coordinator: &Coordinator) {
    let exists = async || coordinator.admin().schedule(NAME).await.expect("read").is_some();
    let timetable = Timetable::every(Duration::from_hours(1)).expect("a valid period");
    let schedule = coordinator.schedule(NAME, timetable);
    schedule.run(wait_until("the state exists", exists), async |_| Ok(())).await.expect("shut down");
}

/// Asserts that `reader` sees all of the state, or nothing.
async fn assert_state(reader: &Coordinator, exists: bool) {
    let count = usize::from(exists);
    let contenders = reader.admin().contenders(Recipe::Mutex, NAME).await.expect("read");
    assert!(
        contenders.iter().map(|contender| contender.holds()).eq([true, false].repeat(count)),
        "{contenders:?}"
    );
    assert_eq!(reader.admin().names(Recipe::Mutex, NAME).await.expect("listed"), [NAME].repeat(count));
    assert!(reader.admin().names(Recipe::Mutex, "b").await.expect("listed").is_empty());
    let chain = reader.admin().why(Recipe::Mutex, NAME).await.expect("read");
    assert_eq!(chain.links.is_empty(), !exists, "{chain:?}");
    let leader = reader.election(NAME).leader().await.expect("read");
    assert_eq!(leader.map(|leader| leader.value() == "first"), exists.then_some(true));
    assert_eq!(reader.once(NAME).history().await.expect("listed").len(), count);
    assert_eq!(reader.admin().schedules("").await.expect("listed").len(), count);
    let read = reader.register(NAME).read().await.expect("read");
    assert_eq!(read.map(|read| read.value == "value"), exists.then_some(true));
    assert_eq!(reader.registers("").list().await.expect("listed").len(), count);
}

async fn reader(fixture: &Fixture) -> Coordinator {
    fixture.connect(fixture.builder().read_only(true)).await
}

/// The service itself may remove data meanwhile, such as an empty directory.
async fn assert_nothing_new(fixture: &Fixture, before: &[String]) {
    let new: Vec<_> =
        fixture.service.dump().await.into_iter().filter(|line| !before.contains(line)).collect();
    assert!(new.is_empty(), "a reader has written {new:?}");
}

pub(super) async fn a_read_only_client_never_writes(fixture: Fixture) {
    let before = fixture.service.dump().await;
    let first = reader(&fixture).await;
    assert_state(&first, false).await;
    assert_nothing_new(&fixture, &before).await;

    let _state = create_state(&fixture.coordinator().await).await;
    let with_state = fixture.service.dump().await;
    assert!(with_state.iter().any(|line| !before.contains(line)), "the dump shows a writer");

    let second = reader(&fixture).await;
    let mutex = second.mutex(NAME);
    let register = second.register(NAME);
    let kinds = &[ErrorKind::ReadOnly];

    assert_short_error(soon("refused", mutex.lock()).await, kinds);
    assert_short_error(second.admin().ask_to_release(Recipe::Mutex, NAME, "test").await, kinds);
    assert_short_error(second.admin().force_release(Recipe::Mutex, NAME, "test").await, kinds);
    assert_short_error(register.write("other").await, kinds);
    assert_short_error(second.admin().pause(NAME).await, kinds);
    assert_short_error(second.once(NAME).occurrence("1").delete().await, kinds);
    assert_short_error(
        soon("refused", second.election(NAME).lead(std::future::pending::<()>(), async |_| Ok(()))).await,
        kinds,
    );

    assert_state(&first, true).await;
    assert_state(&second, true).await;
    assert_nothing_new(&fixture, &with_state).await;
}

pub(super) async fn a_read_only_client_does_not_see_expired_entries(fixture: Fixture) {
    let mut holder = fixture.killable_coordinator().await;
    let reader = reader(&fixture).await;
    let _guard = holder.coordinator.mutex(NAME).lock().await.expect("locked");
    assert_eq!(reader.admin().contenders(Recipe::Mutex, NAME).await.expect("read").len(), 1);
    let session = holder.coordinator.status().borrow().session.clone().expect("a session");
    holder.kill();
    fixture.service.expire_session(&session).await;
    wait_until("the entry is hidden", async || {
        reader.admin().contenders(Recipe::Mutex, NAME).await.expect("read").is_empty()
    })
    .await;
    assert_state(&reader, false).await;
}

pub(super) async fn read_only_watches_survive_an_outage(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.direct_coordinator().await;
    let reader = reader(&fixture).await;
    let mut members = reader.group(NAME).watch().expect("a valid name");
    let mut values = reader.register(NAME).watch().expect("a valid name");
    let mut registers = reader.registers(NAME).watch().expect("a valid prefix");
    next_matching(&mut members, "the group is empty", |members| members.is_empty()).await;

    let member = coordinator.group(NAME).join("").await.expect("joined");
    for value in ["first", "second", "after a cut"] {
        if value == "after a cut" {
            fixture.service.cut().await;
        }
        member.set_value(value).await.expect("published");
        coordinator.register(NAME).write(value).await.expect("written");
        fixture.service.heal().await;

        next_matching(&mut members, value, |members| members.iter().any(|member| member.value() == value))
            .await;
        next_matching(&mut values, value, |read| matches!(read, Ok(Some(read)) if read.value == value))
            .await
            .expect("read");
        let is_written =
            |event: &RegisterEvent| matches!(event, RegisterEvent::Put(_, seen) if seen.value == value);
        next_matching(&mut registers, value, |events| events.iter().any(is_written)).await;
    }

    drop(member);
    next_matching(&mut members, "the member has left", |members| members.is_empty()).await;
}

pub(super) async fn a_read_only_client_rejects_an_unknown_format_version(fixture: Fixture) {
    write_raw(&fixture.session().await, &KeyPath::format_version(&fixture.namespace), b"99 a later build")
        .await;
    assert_short_error(fixture.builder().read_only(true).connect().await, &[ErrorKind::Unsupported]);
}

pub(super) async fn a_read_only_client_works_despite_full_storage(fixture: Fixture) {
    let _state = create_state(&fixture.coordinator().await).await;
    fixture.service.set_storage_full(true).await;
    assert_state(&reader(&fixture).await, true).await;
    fixture.service.set_storage_full(false).await;
}

pub(super) async fn minimal_permissions_allow_locking_and_inspection(fixture: Fixture) {
    fixture.service.require_password(&fixture.namespace, PASSWORD).await;
    let builder = |user| builder(&fixture, access(&fixture).with_login(user, PASSWORD));
    let reader = fixture.connect(builder(Access::READER).read_only(true)).await;
    assert_state(&reader, false).await;
    let (busy, leadership) = create_state(&fixture.connect(builder(Access::USER)).await).await;
    assert_state(&reader, true).await;
    assert_short_error(
        builder(Access::GUEST).read_only(true).connect().await,
        &[ErrorKind::PermissionDenied],
    );
    busy.hand_over().await;
    leadership.expect_released().await;
}
