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

fn plain<T: Clone + Send + Sync + 'static>() {}
fn owned<T: Send + Sync + 'static>() {}
fn send<T: Send>(_: &T) {}
fn independent(_: impl Send + 'static) {}
fn error<T: std::error::Error + Send + Sync + 'static>() {}

#[test]
fn handles_are_plain_types() {
    plain::<Coordinator>();
    plain::<Mutex>();
    plain::<CohortMutex>();
    plain::<RwLock>();
    plain::<Semaphore>();
    plain::<MultiLock>();
    plain::<QuorumLock>();
    plain::<Election>();
    plain::<Group>();
    plain::<Partition>();
    plain::<Register>();
    plain::<Counter>();
    plain::<Barrier>();
    plain::<DoubleBarrier>();
    plain::<CountDownLatch>();
    plain::<Once>();
    plain::<leasehold::Schedule>();
    plain::<leasehold::Timetable>();
    plain::<leasehold::schedule::Run>();
    plain::<leasehold::SingleFlight>();
    plain::<Admin>();
    plain::<ForeignPath>();
    plain::<ClientLayout>();
    plain::<SharedGuard<MutexGuard>>();
    plain::<SharedGuard<CohortMutexGuard>>();
    plain::<SharedGuard<RwLockReadGuard>>();
    plain::<SharedGuard<RwLockWriteGuard>>();
    plain::<SharedGuard<SemaphorePermit>>();
    plain::<SharedGuard<CompositeGuard>>();
    plain::<SharedGuard<Leadership>>();
    plain::<SharedGuard<Membership>>();
    plain::<std::sync::Arc<FencedRegister<Vec<u8>>>>();
}

#[test]
fn values_are_plain_types() {
    plain::<Held>();
    plain::<CompositeHeld>();
    plain::<CompositeMember>();
    plain::<OwnedItem>();
    plain::<FencingToken>();
    plain::<Candidate>();
    plain::<Member>();
    plain::<MemberId>();
    plain::<GroupEvent>();
    plain::<Completion>();
    plain::<VersionedValue>();
    plain::<Updated>();
    plain::<Status>();
    plain::<SessionState>();
    plain::<Capabilities>();
    plain::<Namespace>();
    plain::<HolderInfo>();
    plain::<Mode>();
    plain::<Recipe>();
    plain::<ContenderInfo>();
    plain::<EntryDetails>();
    plain::<EntryId>();
    plain::<ContenderState>();
    plain::<Released>();
    plain::<LossReason>();
    plain::<ErrorKind>();
    plain::<Fence>();
    plain::<CohortConfig>();
}

/// Guards and streams can be stored anywhere and moved between tasks.
#[test]
fn guards_and_streams_are_owned() {
    owned::<MutexGuard>();
    owned::<CohortMutexGuard>();
    owned::<RwLockReadGuard>();
    owned::<RwLockWriteGuard>();
    owned::<SemaphorePermit>();
    owned::<CompositeGuard>();
    owned::<Leadership>();
    owned::<Membership>();
    owned::<DoubleBarrierGuard>();
    owned::<PersistentMembership>();
    owned::<LeaderStream>();
    owned::<MemberStream>();
    owned::<QueueStream>();
    owned::<GroupEventStream>();
    owned::<CoordinatorBuilder>();
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_types_have_the_same_bounds() {
    use leasehold::blocking;

    plain::<blocking::Coordinator>();
    plain::<blocking::Mutex>();
    plain::<blocking::CohortMutex>();
    plain::<blocking::RwLock>();
    plain::<blocking::Semaphore>();
    plain::<blocking::MultiLock>();
    plain::<blocking::QuorumLock>();
    plain::<blocking::Election>();
    plain::<blocking::Group>();
    plain::<blocking::Register>();
    plain::<blocking::Counter>();
    plain::<blocking::Barrier>();
    plain::<blocking::DoubleBarrier>();
    plain::<blocking::CountDownLatch>();
    plain::<blocking::Once>();
    plain::<blocking::Schedule>();
    plain::<blocking::SingleFlight>();
    plain::<blocking::Admin>();

    owned::<blocking::MutexGuard>();
    owned::<blocking::CohortMutexGuard>();
    owned::<blocking::RwLockReadGuard>();
    owned::<blocking::RwLockWriteGuard>();
    owned::<blocking::SemaphorePermit>();
    owned::<blocking::CompositeGuard>();
    owned::<blocking::Leadership>();
    owned::<blocking::Membership>();
    owned::<blocking::DoubleBarrierGuard>();
    owned::<blocking::PersistentMembership>();
    owned::<blocking::LeaderStream>();
    owned::<blocking::MemberStream>();
    owned::<blocking::GroupEventStream>();
}

#[test]
fn error_types_implement_error() {
    error::<Error>();
    error::<NameError>();
    error::<ParseFenceError>();
    error::<StaleToken>();
    error::<ParseTokenError>();
    error::<ParseEntryIdError>();
    error::<ParseModeError>();
    error::<leasehold::config::ParseDurationError>();
}

#[allow(dead_code)]
fn futures_are_send(coordinator: &Coordinator, mutex: &Mutex, guard: MutexGuard) {
    send(&leasehold::connect("memory://"));
    send(&mutex.lock());
    send(&mutex.try_lock());
    send(&mutex.try_lock_for(Duration::ZERO));
    send(&mutex.with(|held| async move { held.fencing_token() }));
    send(&coordinator.shutdown(Duration::ZERO));
    send(&coordinator.admin().contenders(Recipe::Mutex, "name"));
    send(&coordinator.admin().ask_to_release(Recipe::Mutex, "name", "who"));
    send(&coordinator.admin().names(Recipe::Mutex, ""));
    send(&coordinator.admin().force_release(Recipe::Mutex, "name", "who"));
    send(&guard.run_ignoring_stop(async {}));
    independent(guard.lost());
    independent(guard.held().lost());
    send(&guard);
    independent(guard.release());
}

#[allow(dead_code)]
fn futures_of_a_cohort_are_send(mutex: &CohortMutex, guard: CohortMutexGuard) {
    send(&mutex.lock());
    send(&mutex.try_lock());
    send(&mutex.try_lock_for(Duration::ZERO));
    send(&mutex.with(|held| async move { held.fencing_token() }));
    independent(guard.lost());
    independent(guard.release());
}

#[allow(dead_code)]
fn futures_of_a_multi_lock_are_send(
    multi: &MultiLock,
    guard: CompositeGuard,
    shared: SharedGuard<MutexGuard>,
) {
    send(&multi.lock());
    send(&multi.try_lock());
    send(&multi.try_lock_for(Duration::ZERO));
    send(&multi.with(|held| async move { held.members() }));
    send(&guard.run_ignoring_stop(async {}));
    independent(guard.lost());
    independent(guard.release());
    independent(shared.release());
}

#[allow(dead_code)]
fn futures_of_a_quorum_are_send(quorum: &QuorumLock, guard: CompositeGuard) {
    send(&quorum.lock());
    send(&quorum.try_lock());
    send(&quorum.try_lock_for(Duration::ZERO));
    send(&quorum.with(|held| async move { held.remaining() }));
    send(&guard.run_ignoring_stop(async {}));
    independent(guard.lost());
    independent(guard.release());
}

#[allow(dead_code)]
fn futures_on_registers_are_send(held: &Held, register: &Register, counter: &Counter) {
    send(&register.read());
    send(&register.write("x"));
    send(&register.write_held(held, "x"));
    send(&register.compare_and_set(0, "x"));
    send(&register.compare_and_set_held(held, 0, "x"));
    send(&register.update(|_| None));
    send(&register.update_for(Duration::ZERO, |_| None));
    send(&register.delete());
    send(&register.compare_and_delete(1));
    send(&register.changed(0));
    independent(register.watch().unwrap());
    send(&counter.read());
    send(&counter.add(1));
    send(&counter.delete());
    send(&counter.compare_and_set(0, 1));
}

#[allow(dead_code)]
fn futures_of_schedules_are_send(schedule: &leasehold::Schedule, admin: &Admin, borrowed: &str) {
    send(&schedule.run(std::future::pending::<()>(), async |run| {
        Ok(run.unless_stopped(async { borrowed }).await.map(drop)?)
    }));
    send(&admin.schedules(""));
    send(&admin.schedule("job"));
    send(&admin.run_now("job"));
    send(&admin.pause("job"));
    send(&admin.resume("job"));
    send(&admin.resume_skipping("job"));
    send(&admin.delete_schedule("job"));
}

#[allow(dead_code)]
fn futures_of_barriers_are_send(barrier: &Barrier, latch: &CountDownLatch, once: &Once) {
    send(&barrier.set());
    send(&barrier.lift());
    send(&barrier.delete());
    send(&barrier.is_set());
    send(&barrier.wait());
    send(&barrier.wait_for(Duration::ZERO));

    send(&latch.count());
    send(&latch.count_down());
    send(&latch.wait());
    send(&latch.wait_for(Duration::ZERO));
    send(&latch.reset());
    send(&latch.delete());

    send(&once.run(|_held| async { Ok::<_, Error>("x") }));
    send(&once.try_run(|_held| async { Ok::<_, Error>("x") }));
    send(&once.completion());
    send(&once.history());
    send(&once.delete());
    send(&once.wait());
    send(&once.wait_for(Duration::ZERO));
}

#[allow(dead_code)]
fn futures_of_locks_are_send(lock: &RwLock, writer: RwLockWriteGuard, semaphore: &Semaphore) {
    send(&lock.read());
    send(&lock.try_read());
    send(&lock.try_read_for(Duration::ZERO));
    send(&lock.with_read(|held| async move { held.fencing_token() }));
    send(&lock.write());
    send(&lock.try_write());
    send(&lock.try_write_for(Duration::ZERO));
    send(&lock.with_write(|held| async move { held.fencing_token() }));
    independent(writer.downgrade());
    send(&semaphore.acquire());
    send(&semaphore.acquire_many(2));
    send(&semaphore.try_acquire());
    send(&semaphore.try_acquire_many(2));
    send(&semaphore.try_acquire_for(Duration::ZERO));
    send(&semaphore.try_acquire_many_for(2, Duration::ZERO));
    send(&semaphore.with(|held| async move { held.fencing_token() }));
}

#[allow(dead_code)]
fn futures_of_elections_are_send(election: &Election, leadership: Leadership, mut stream: LeaderStream) {
    send(&election.campaign());
    send(&election.try_campaign());
    send(&election.try_campaign_for(Duration::ZERO));
    send(&election.leader());
    send(&election.candidates());
    send(&election.lead(async {}, async |held| Ok(held.check_stop()?)));
    send(&election.wait_until_leader());
    send(&leadership.set_value("x"));
    independent(leadership.release());
    send(&stream.next());
}

#[allow(dead_code)]
fn futures_of_groups_are_send(
    group: &Group,
    membership: Membership,
    persistent: PersistentMembership,
    partition: &Partition,
    (mut states, mut events): (MemberStream, GroupEventStream),
) {
    send(&group.join("x"));
    send(&group.join_persistent("x"));
    send(&async {
        let membership = group.join_persistent("x").await?;
        membership.with(async |membership| (membership.id(), group.members().await)).await
    });
    send(&group.members());
    send(&membership.set_value("x"));
    independent(membership.release());
    independent(persistent.ended());
    independent(persistent.release());
    send(&partition.run(async {}, |item| async move { Ok(item.held().run_ignoring_stop(async {}).await?) }));
    send(&states.next());
    send(&events.next());
}

#[allow(dead_code)]
fn futures_of_double_barriers_are_send(barrier: &DoubleBarrier, guard: DoubleBarrierGuard) {
    send(&barrier.enter());
    send(&barrier.delete());
    independent(guard.leave());
}
