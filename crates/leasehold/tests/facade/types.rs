//! Compile-time checks of trait bounds. The `futures_*` functions only need to compile.

use std::time::Duration;

use leasehold::admin::{
    Admin, ContenderInfo, ContenderState, EntryDetails, EntryId, ParseEntryIdError, QueueStream, Recipe,
    Released,
};
use leasehold::backend::{Capabilities, Mode, ParseModeError};
use leasehold::barrier::{Barrier, CountDownLatch, DoubleBarrier, DoubleBarrierGuard};
use leasehold::cohort::{CohortConfig, CohortMutex, CohortMutexGuard};
use leasehold::composite::{CompositeGuard, CompositeHeld, CompositeMember, MultiLock, QuorumLock};
use leasehold::config::{HolderInfo, NameError, Namespace};
use leasehold::election::{Candidate, LeaderStream};
use leasehold::fencing::{Fence, FencedRegister, ParseFenceError, ParseTokenError, StaleToken};
use leasehold::group::{
    Group, GroupEvent, GroupEventStream, Member, MemberId, MemberStream, Membership, OwnedItem, Partition,
    PersistentMembership,
};
use leasehold::interop::{ClientLayout, ForeignPath};
use leasehold::observability::{SessionState, Status};
use leasehold::once::Completion;
use leasehold::register::{Counter, Updated, VersionedValue};
use leasehold::{
    Coordinator, CoordinatorBuilder, Election, Error, ErrorKind, FencingToken, Held, Leadership, LossReason,
    Mutex, MutexGuard, Once, Register, RwLock, RwLockReadGuard, RwLockWriteGuard, Semaphore, SemaphorePermit,
    SharedGuard,
};

fn assert_clone_send_sync<T: Clone + Send + Sync + 'static>() {}
fn assert_send_sync<T: Send + Sync + 'static>() {}
fn assert_send<T: Send>(_: &T) {}
fn assert_send_static(_: impl Send + 'static) {}
fn assert_error<T: std::error::Error + Send + Sync + 'static>() {}

#[test]
fn handles_are_clone_send_sync_and_static() {
    assert_clone_send_sync::<Coordinator>();
    assert_clone_send_sync::<Mutex>();
    assert_clone_send_sync::<CohortMutex>();
    assert_clone_send_sync::<RwLock>();
    assert_clone_send_sync::<Semaphore>();
    assert_clone_send_sync::<MultiLock>();
    assert_clone_send_sync::<QuorumLock>();
    assert_clone_send_sync::<Election>();
    assert_clone_send_sync::<Group>();
    assert_clone_send_sync::<Partition>();
    assert_clone_send_sync::<Register>();
    assert_clone_send_sync::<Counter>();
    assert_clone_send_sync::<Barrier>();
    assert_clone_send_sync::<DoubleBarrier>();
    assert_clone_send_sync::<CountDownLatch>();
    assert_clone_send_sync::<Once>();
    assert_clone_send_sync::<leasehold::Schedule>();
    assert_clone_send_sync::<leasehold::Timetable>();
    assert_clone_send_sync::<leasehold::schedule::Run>();
    assert_clone_send_sync::<leasehold::SingleFlight>();
    assert_clone_send_sync::<Admin>();
    assert_clone_send_sync::<ForeignPath>();
    assert_clone_send_sync::<ClientLayout>();
    assert_clone_send_sync::<SharedGuard<MutexGuard>>();
    assert_clone_send_sync::<SharedGuard<CohortMutexGuard>>();
    assert_clone_send_sync::<SharedGuard<RwLockReadGuard>>();
    assert_clone_send_sync::<SharedGuard<RwLockWriteGuard>>();
    assert_clone_send_sync::<SharedGuard<SemaphorePermit>>();
    assert_clone_send_sync::<SharedGuard<CompositeGuard>>();
    assert_clone_send_sync::<SharedGuard<Leadership>>();
    assert_clone_send_sync::<SharedGuard<Membership>>();
    assert_clone_send_sync::<std::sync::Arc<FencedRegister<Vec<u8>>>>();
}

#[test]
fn values_are_clone_send_sync_and_static() {
    assert_clone_send_sync::<Held>();
    assert_clone_send_sync::<CompositeHeld>();
    assert_clone_send_sync::<CompositeMember>();
    assert_clone_send_sync::<OwnedItem>();
    assert_clone_send_sync::<FencingToken>();
    assert_clone_send_sync::<Candidate>();
    assert_clone_send_sync::<Member>();
    assert_clone_send_sync::<MemberId>();
    assert_clone_send_sync::<GroupEvent>();
    assert_clone_send_sync::<Completion>();
    assert_clone_send_sync::<VersionedValue>();
    assert_clone_send_sync::<Updated>();
    assert_clone_send_sync::<Status>();
    assert_clone_send_sync::<SessionState>();
    assert_clone_send_sync::<Capabilities>();
    assert_clone_send_sync::<Namespace>();
    assert_clone_send_sync::<HolderInfo>();
    assert_clone_send_sync::<Mode>();
    assert_clone_send_sync::<Recipe>();
    assert_clone_send_sync::<ContenderInfo>();
    assert_clone_send_sync::<EntryDetails>();
    assert_clone_send_sync::<EntryId>();
    assert_clone_send_sync::<ContenderState>();
    assert_clone_send_sync::<Released>();
    assert_clone_send_sync::<LossReason>();
    assert_clone_send_sync::<ErrorKind>();
    assert_clone_send_sync::<Fence>();
    assert_clone_send_sync::<CohortConfig>();
}

/// Guards and streams can be stored anywhere and moved between tasks.
#[test]
fn guards_and_streams_are_send_sync_and_static() {
    assert_send_sync::<MutexGuard>();
    assert_send_sync::<CohortMutexGuard>();
    assert_send_sync::<RwLockReadGuard>();
    assert_send_sync::<RwLockWriteGuard>();
    assert_send_sync::<SemaphorePermit>();
    assert_send_sync::<CompositeGuard>();
    assert_send_sync::<Leadership>();
    assert_send_sync::<Membership>();
    assert_send_sync::<DoubleBarrierGuard>();
    assert_send_sync::<PersistentMembership>();
    assert_send_sync::<LeaderStream>();
    assert_send_sync::<MemberStream>();
    assert_send_sync::<leasehold::group::Assignment>();
    assert_send_sync::<leasehold::group::AssignmentStream>();
    assert_send_sync::<leasehold::register::Registers>();
    assert_send_sync::<leasehold::register::RegisterMapStream>();
    assert_send_sync::<QueueStream>();
    assert_send_sync::<GroupEventStream>();
    assert_send_sync::<CoordinatorBuilder>();
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_types_have_the_same_trait_bounds_as_async_types() {
    use leasehold::blocking;

    assert_clone_send_sync::<blocking::Coordinator>();
    assert_clone_send_sync::<blocking::Mutex>();
    assert_clone_send_sync::<blocking::CohortMutex>();
    assert_clone_send_sync::<blocking::RwLock>();
    assert_clone_send_sync::<blocking::Semaphore>();
    assert_clone_send_sync::<blocking::MultiLock>();
    assert_clone_send_sync::<blocking::QuorumLock>();
    assert_clone_send_sync::<blocking::Election>();
    assert_clone_send_sync::<blocking::Group>();
    assert_clone_send_sync::<blocking::Register>();
    assert_clone_send_sync::<blocking::Counter>();
    assert_clone_send_sync::<blocking::Barrier>();
    assert_clone_send_sync::<blocking::DoubleBarrier>();
    assert_clone_send_sync::<blocking::CountDownLatch>();
    assert_clone_send_sync::<blocking::Once>();
    assert_clone_send_sync::<blocking::Schedule>();
    assert_clone_send_sync::<blocking::SingleFlight>();
    assert_clone_send_sync::<blocking::Admin>();

    assert_send_sync::<blocking::MutexGuard>();
    assert_send_sync::<blocking::CohortMutexGuard>();
    assert_send_sync::<blocking::RwLockReadGuard>();
    assert_send_sync::<blocking::RwLockWriteGuard>();
    assert_send_sync::<blocking::SemaphorePermit>();
    assert_send_sync::<blocking::CompositeGuard>();
    assert_send_sync::<blocking::Leadership>();
    assert_send_sync::<blocking::Membership>();
    assert_send_sync::<blocking::DoubleBarrierGuard>();
    assert_send_sync::<blocking::PersistentMembership>();
    assert_send_sync::<blocking::LeaderStream>();
    assert_send_sync::<blocking::MemberStream>();
    assert_send_sync::<blocking::AssignmentStream>();
    assert_send_sync::<blocking::RegisterMapStream>();
    assert_send_sync::<blocking::GroupEventStream>();
}

#[test]
fn error_types_implement_error() {
    assert_error::<Error>();
    assert_error::<NameError>();
    assert_error::<ParseFenceError>();
    assert_error::<StaleToken>();
    assert_error::<ParseTokenError>();
    assert_error::<ParseEntryIdError>();
    assert_error::<ParseModeError>();
    assert_error::<leasehold::config::ParseDurationError>();
}

#[allow(dead_code)]
fn futures_are_send(coordinator: &Coordinator, mutex: &Mutex, guard: MutexGuard) {
    assert_send(&leasehold::connect("memory://"));
    assert_send(&mutex.lock());
    assert_send(&mutex.try_lock());
    assert_send(&mutex.try_lock_for(Duration::ZERO));
    assert_send(&mutex.with(|held| async move { held.fencing_token() }));
    assert_send(&coordinator.shutdown(Duration::ZERO));
    assert_send(&coordinator.admin().contenders(Recipe::Mutex, "name"));
    assert_send(&coordinator.admin().ask_to_release(Recipe::Mutex, "name", "who"));
    assert_send(&coordinator.admin().names(Recipe::Mutex, ""));
    assert_send(&coordinator.admin().force_release(Recipe::Mutex, "name", "who"));
    assert_send(&guard.run_ignoring_stop(async {}));
    assert_send_static(guard.lost());
    assert_send_static(guard.held().lost());
    assert_send(&guard);
    assert_send_static(guard.release());
}

#[allow(dead_code)]
fn futures_of_a_cohort_are_send(mutex: &CohortMutex, guard: CohortMutexGuard) {
    assert_send(&mutex.lock());
    assert_send(&mutex.try_lock());
    assert_send(&mutex.try_lock_for(Duration::ZERO));
    assert_send(&mutex.with(|held| async move { held.fencing_token() }));
    assert_send_static(guard.lost());
    assert_send_static(guard.release());
}

#[allow(dead_code)]
fn futures_of_a_multi_lock_are_send(
    multi: &MultiLock,
    guard: CompositeGuard,
    shared: SharedGuard<MutexGuard>,
) {
    assert_send(&multi.lock());
    assert_send(&multi.try_lock());
    assert_send(&multi.try_lock_for(Duration::ZERO));
    assert_send(&multi.with(|held| async move { held.members() }));
    assert_send(&guard.run_ignoring_stop(async {}));
    assert_send_static(guard.lost());
    assert_send_static(guard.release());
    assert_send_static(shared.release());
}

#[allow(dead_code)]
fn futures_of_a_quorum_are_send(quorum: &QuorumLock, guard: CompositeGuard) {
    assert_send(&quorum.lock());
    assert_send(&quorum.try_lock());
    assert_send(&quorum.try_lock_for(Duration::ZERO));
    assert_send(&quorum.with(|held| async move { held.remaining() }));
    assert_send(&guard.run_ignoring_stop(async {}));
    assert_send_static(guard.lost());
    assert_send_static(guard.release());
}

#[allow(dead_code)]
fn futures_on_registers_are_send(held: &Held, register: &Register, counter: &Counter) {
    assert_send(&register.read());
    assert_send(&register.write("x"));
    assert_send(&register.write_held(held, "x"));
    assert_send(&register.compare_and_set(0, "x"));
    assert_send(&register.compare_and_set_held(held, 0, "x"));
    assert_send(&register.update(|_| None));
    assert_send(&register.update_for(Duration::ZERO, |_| None));
    assert_send(&register.delete());
    assert_send(&register.compare_and_delete(1));
    assert_send(&register.changed(0));
    assert_send_static(register.watch().unwrap());
    assert_send(&counter.read());
    assert_send(&counter.add(1));
    assert_send(&counter.delete());
    assert_send(&counter.compare_and_set(0, 1));
}

#[allow(dead_code)]
fn futures_of_schedules_are_send(schedule: &leasehold::Schedule, admin: &Admin, borrowed: &str) {
    assert_send(&schedule.run(std::future::pending::<()>(), async |run| {
        Ok(run.unless_stopped(async { borrowed }).await.map(drop)?)
    }));
    assert_send(&admin.schedules(""));
    assert_send(&admin.schedule("job"));
    assert_send(&admin.run_now("job"));
    assert_send(&admin.pause("job"));
    assert_send(&admin.resume("job"));
    assert_send(&admin.resume_skipping("job"));
    assert_send(&admin.delete_schedule("job"));
}

#[allow(dead_code)]
fn futures_of_barriers_are_send(barrier: &Barrier, latch: &CountDownLatch, once: &Once) {
    assert_send(&barrier.set());
    assert_send(&barrier.lift());
    assert_send(&barrier.delete());
    assert_send(&barrier.is_set());
    assert_send(&barrier.wait());
    assert_send(&barrier.wait_for(Duration::ZERO));

    assert_send(&latch.count());
    assert_send(&latch.count_down());
    assert_send(&latch.wait());
    assert_send(&latch.wait_for(Duration::ZERO));
    assert_send(&latch.reset());
    assert_send(&latch.delete());

    assert_send(&once.run(|_held| async { Ok::<_, Error>("x") }));
    assert_send(&once.try_run(|_held| async { Ok::<_, Error>("x") }));
    assert_send(&once.completion());
    assert_send(&once.history());
    assert_send(&once.delete());
    assert_send(&once.wait());
    assert_send(&once.wait_for(Duration::ZERO));
}

#[allow(dead_code)]
fn futures_of_locks_are_send(lock: &RwLock, writer: RwLockWriteGuard, semaphore: &Semaphore) {
    assert_send(&lock.read());
    assert_send(&lock.try_read());
    assert_send(&lock.try_read_for(Duration::ZERO));
    assert_send(&lock.with_read(|held| async move { held.fencing_token() }));
    assert_send(&lock.write());
    assert_send(&lock.try_write());
    assert_send(&lock.try_write_for(Duration::ZERO));
    assert_send(&lock.with_write(|held| async move { held.fencing_token() }));
    assert_send_static(writer.downgrade());
    assert_send(&semaphore.acquire());
    assert_send(&semaphore.acquire_many(2));
    assert_send(&semaphore.try_acquire());
    assert_send(&semaphore.try_acquire_many(2));
    assert_send(&semaphore.try_acquire_for(Duration::ZERO));
    assert_send(&semaphore.try_acquire_many_for(2, Duration::ZERO));
    assert_send(&semaphore.with(|held| async move { held.fencing_token() }));
}

#[allow(dead_code)]
fn futures_of_elections_are_send(election: &Election, leadership: Leadership, mut stream: LeaderStream) {
    assert_send(&election.campaign());
    assert_send(&election.try_campaign());
    assert_send(&election.try_campaign_for(Duration::ZERO));
    assert_send(&election.leader());
    assert_send(&election.candidates());
    assert_send(&election.lead(async {}, async |held| Ok(held.check_stop()?)));
    assert_send(&election.wait_until_leader());
    assert_send(&leadership.set_value("x"));
    assert_send_static(leadership.release());
    assert_send(&stream.next());
}

#[allow(dead_code)]
fn futures_of_groups_are_send(
    group: &Group,
    membership: Membership,
    persistent: PersistentMembership,
    partition: &Partition,
    (mut states, mut events): (MemberStream, GroupEventStream),
) {
    assert_send(&group.join("x"));
    assert_send(&group.join_persistent("x"));
    assert_send(&async {
        let membership = group.join_persistent("x").await?;
        membership.with(async |membership| (membership.id(), group.members().await)).await
    });
    assert_send(&group.members());
    assert_send(&membership.set_value("x"));
    assert_send_static(membership.release());
    assert_send_static(persistent.ended());
    assert_send_static(persistent.release());
    assert_send(
        &partition.run(async {}, |item| async move { Ok(item.held().run_ignoring_stop(async {}).await?) }),
    );
    assert_send(&states.next());
    assert_send(&events.next());
}

#[allow(dead_code)]
fn futures_of_double_barriers_are_send(barrier: &DoubleBarrier, guard: DoubleBarrierGuard) {
    assert_send(&barrier.enter());
    assert_send(&barrier.delete());
    assert_send_static(guard.leave());
}
