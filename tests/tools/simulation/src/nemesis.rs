//! The injection of system faults.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_history::EventKind;
use tokio::time::sleep;

use crate::plan::Millis;
use crate::process::{Incarnation, Process};
use crate::restore::forget;
use crate::simulation::{Simulation, queues};
use crate::system_fault::SystemFault;
use crate::worker::start_workers;

/// Runs `action` after `time`, even if all processes are paused.
fn after(time: Millis, action: impl FnOnce() + Send + 'static) {
    tokio::spawn(async move {
        sleep(Duration::from_millis(time)).await;
        action();
    });
}

/// Starts a system fault, and schedules its end.
pub(crate) fn begin(simulation: &Arc<Simulation>, processes: &[Arc<Process>], what: SystemFault) {
    let service = simulation.service.clone();
    record_outage(simulation, processes, what);

    match what {
        SystemFault::Pause { process, time } => pause(simulation, &processes[process].incarnation(), time),
        SystemFault::Crash { process, back_after, wakes_after } => {
            crash(simulation, &processes[process], back_after, wakes_after);
        }
        SystemFault::ShutDown { process, grace, back_after } => {
            shut_down(simulation, &processes[process].incarnation(), grace, Some(back_after));
        }
        SystemFault::Cut { process, time } => {
            let incarnation = processes[process].incarnation();
            incarnation.backend.cut();
            let simulation = Arc::clone(simulation);
            after(time, move || incarnation.heal(&simulation));
        }
        SystemFault::CutReplies { process, time } => {
            let incarnation = processes[process].incarnation();
            incarnation.backend.cut_replies();
            let simulation = Arc::clone(simulation);
            after(time, move || incarnation.heal(&simulation));
        }
        SystemFault::ServicePause { time } => {
            service.pause();
            after(time, move || service.resume());
        }
        SystemFault::Restart => service.restart(),
        SystemFault::LeaderChange { more } => {
            simulation.exclusion.leader_changed();
            service.change_leader(Duration::from_millis(more));
        }
        SystemFault::Expire { process } => {
            let coordinator = processes[process].incarnation().peek();
            let session = coordinator.and_then(|coordinator| coordinator.status().borrow().session.clone());
            if session.is_some_and(|session| service.expire_session(&session)) {
                simulation.log.count("session_expired");
            }
        }
        SystemFault::RemoveEntry { queue, place } => {
            let path = &queues()[usize::try_from(queue).expect("small")];
            let entries = service.entries(path);
            if let Some(entry) = entries.get(usize::try_from(place).expect("small")) {
                service.remove_entry(path, entry.attempt);
                simulation.log.count("entry_was_there");
            }
        }
        SystemFault::RemoveQueue { queue } => {
            let path = &queues()[usize::try_from(queue).expect("small")];
            for entry in service.entries(path) {
                service.remove_entry(path, entry.attempt);
            }
        }
        SystemFault::LoseData => {
            simulation.data_lost.store(true, Ordering::Relaxed);
            service.restart_without_data();
        }
        SystemFault::Unrelayed { time } => {
            simulation.exclusion.allow_early_expiry();
            service.relay_renewals(false);
            after(time, move || service.relay_renewals(true));
        }
        SystemFault::Forget { time } => forget(simulation, time, false),
        SystemFault::ForgetAndReplyLate { time } => forget(simulation, time, true),
        SystemFault::DropNotifications { process } => {
            let incarnation = processes[process].incarnation();
            simulation.without_notifications.lock().insert(Arc::clone(&incarnation.name));
            incarnation.backend.drop_notifications();
        }
    }
}

/// Records the time for which a system fault prevents replies.
fn record_outage(simulation: &Simulation, processes: &[Arc<Process>], what: SystemFault) {
    let (process, time) = match what {
        SystemFault::ServicePause { time } => {
            return simulation.outages.of_service(Duration::from_millis(time));
        }
        SystemFault::Pause { process, time } | SystemFault::Cut { process, time } => (process, time),
        // The last request without a reply fails only at its timeout.
        SystemFault::CutReplies { process, time } => {
            (process, time + simulation.plan.settings.request_timeout)
        }
        // A replaced process only shuts down.
        SystemFault::Crash { process, .. } => (process, Millis::from(u32::MAX)),
        _ => return,
    };
    simulation.outages.of_process(&processes[process].incarnation().name, Duration::from_millis(time));
}

fn pause(simulation: &Arc<Simulation>, incarnation: &Arc<Incarnation>, time: Millis) {
    if incarnation.is_dead() {
        return;
    }
    if incarnation.pause_control.is_running() {
        simulation.recorder.record(EventKind::Paused { whom: incarnation.name.to_string() });
    }
    incarnation.pause_control.pause();
    let simulation = Arc::clone(simulation);
    let incarnation = Arc::clone(incarnation);
    after(time, move || resume(&simulation, &incarnation));
}

/// Ends one of the process's pauses.
fn resume(simulation: &Simulation, incarnation: &Incarnation) {
    incarnation.resumed(simulation.clock.now());
    incarnation.pause_control.resume();
    if incarnation.pause_control.is_running() {
        simulation.log.record(format_args!("{} resumes", incarnation.name));
        simulation.recorder.record(EventKind::Resumed { whom: incarnation.name.to_string() });
    }
}

fn crash(
    simulation: &Arc<Simulation>,
    process: &Arc<Process>,
    back_after: Millis,
    wakes_after: Option<Millis>,
) {
    let incarnation = process.incarnation();
    if incarnation.is_dead() {
        return;
    }

    let whom = incarnation.name.to_string();
    match wakes_after {
        None => simulation.recorder.record(EventKind::Killed { whom }),
        Some(_) if incarnation.pause_control.is_running() => {
            simulation.recorder.record(EventKind::Paused { whom })
        }
        Some(_) => {}
    }
    incarnation.die();

    let simulation = Arc::clone(simulation);
    let process = Arc::clone(process);
    tokio::spawn(async move {
        sleep(Duration::from_millis(back_after)).await;
        process.restart(&simulation);
        let successor = process.incarnation();
        simulation.log.record(format_args!("{} replaces {}", successor.name, incarnation.name));
        start_workers(&simulation, &process);

        let Some(wakes_after) = wakes_after else { return };
        sleep(Duration::from_millis(wakes_after)).await;
        resume(&simulation, &incarnation);
        // The old incarnation was replaced, so it shuts down.
        let grace = simulation.plan.settings.ttl;
        shut_down(&simulation, &incarnation, grace, None);
    });
}

/// Shuts the coordinator down, and reconnects after `back_after` if set.
fn shut_down(
    simulation: &Arc<Simulation>,
    incarnation: &Arc<Incarnation>,
    grace: Millis,
    back_after: Option<Millis>,
) {
    let Some(coordinator) = incarnation.disconnect() else { return };
    incarnation.shutdowns.fetch_add(1, Ordering::Relaxed);
    let simulation = Arc::clone(simulation);
    let incarnation = Arc::clone(incarnation);
    let gate = incarnation.pause_control.poll_hook();
    tokio::spawn(gate.wrap(async move {
        let done = coordinator.shutdown(Duration::from_millis(grace)).await;
        simulation.log.record(format_args!("{} has shut down: {done:?}", incarnation.name));
        simulation.log.count(if done.is_ok() { "shut_down_in_time" } else { "shut_down_late" });
        drop(coordinator);
        if let Some(back_after) = back_after {
            sleep(Duration::from_millis(back_after)).await;
            incarnation.connect(&simulation);
        }
    }));
}
