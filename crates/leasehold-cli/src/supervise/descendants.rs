//! Finding and signalling all of a job's processes.
//!
//! # Implementation
//!
//! 1. The root is a subreaper, which means that it adopts the job's orphans. The job is therefore
//!    the tree below the root, whatever its processes do with groups, sessions and environments.
//! 2. The tree is walked before the first signal is sent, so a cleanup process started by a signal
//!    handler is not signalled.
//! 3. A group that the job created is signalled once, as a whole, which makes the kernel include
//!    any child that is being forked. A process that has joined an outside group is signalled
//!    individually.
//! 4. A walk can miss a process that forks or moves, or whose parent is hidden by `hidepid`. Once
//!    the parent is killed, however, the process becomes a child of the root, which is never
//!    hidden. Repeated rounds of SIGKILL therefore reach every process. Only the root's `wait`
//!    proves that none is left.
//! 5. Process ids are signalled right after the walk that found them. Linux assigns ids cyclically,
//!    so it would take a full cycle of new processes for one to be reused in between.
//! 6. Without Linux's `/proc`, the job consists of the initial group and the first process's own
//!    group.

use std::collections::HashSet;
use std::io;
use std::time::Duration;

use nix::unistd;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, kill_process, kill_process_group, test_kill_process, test_kill_process_group,
};

use super::procfs::{ProcId, ProcessTree, own_id, status_field};

/// The pause between rounds of SIGKILL, and between checks for processes without an exit report.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Makes this process the parent of its orphaned descendants. Does nothing except on Linux.
pub(super) fn become_subreaper() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    Ok(())
}

/// Returns the current descendants of this process.
pub(super) fn own_descendants() -> Vec<ProcId> {
    let Some(root) = own_id() else { return Vec::new() };
    walk(&ProcessTree::open(), root, &[]).unwrap_or_default()
}

/// The processes of a job.
pub(super) struct Descendants {
    /// The subreaper above the job.
    pub(super) root: Option<ProcId>,
    /// Descendants of the root that are not part of the job. Their descendants are spared too.
    pub(super) excluded: Vec<ProcId>,
    /// The first process.
    pub(super) first: Pid,
    /// The group in which the first process started. The group witness is its leader.
    pub(super) group: Pid,
}

/// The receiver of a signal.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Target {
    Group(Pid),
    Process(Pid),
}

struct Member {
    pid: Pid,
    /// `None` for a group outside of our PID namespace.
    group: Option<Pid>,
    is_in_our_session: bool,
}

impl Descendants {
    /// Sends the signals once to each process outside of the `spared` groups.
    pub(super) fn signal(&self, signals: &[Signal], spared: &[Pid]) {
        let is_kill = signals == [Signal::KILL];
        for target in self.targets(spared, is_kill) {
            for signal in signals {
                // The target may have exited, or may belong to another user.
                let _ = match target {
                    Target::Group(group) => kill_process_group(group, *signal),
                    Target::Process(pid) => kill_process(pid, *signal),
                };
            }
        }
    }

    /// Returns `true` if no process is found outside of the `spared` groups.
    pub(super) fn is_empty(&self, spared: &[Pid]) -> bool {
        match self.members(spared) {
            Some(members) => members.is_empty(),
            None => self.groups().all(|group| test_kill_process_group(group) == Err(Errno::SRCH)),
        }
    }

    /// Returns `true` if we aren't permitted to signal one of the processes, for example after
    /// `sudo`.
    pub(super) fn is_unkillable(&self) -> bool {
        match self.members(&[]) {
            Some(members) => members.iter().any(|member| test_kill_process(member.pid) == Err(Errno::PERM)),
            None => self.groups().any(|group| test_kill_process_group(group) == Err(Errno::PERM)),
        }
    }

    /// Returns `false` if the first process is known to be running or to have exited.
    pub(super) fn is_first_stopped(&self) -> bool {
        let tree = ProcessTree::open();
        let Some(root) = self.root else { return true };
        let Some(children) = tree.children(root) else { return true };

        let first = children.into_iter().find(|child| tree.pid(*child) == Some(self.first));
        let state = first.and_then(|first| status_field(first, "State"));
        match state {
            Some(state) => state.starts_with(['T', 't']),
            // The process is hidden, or has just been reaped.
            None => test_kill_process(self.first) != Err(Errno::SRCH),
        }
    }

    fn groups(&self) -> impl Iterator<Item = Pid> {
        [self.group, self.first].into_iter()
    }

    /// Returns the targets that cover each process once, parents first.
    fn targets(&self, spared: &[Pid], is_kill: bool) -> Vec<Target> {
        let Some(mut members) = self.members(spared) else {
            return self.groups().filter(|group| !spared.contains(group)).map(Target::Group).collect();
        };

        // The group witness would report the signal as coming from the terminal.
        members.retain(|member| is_kill || member.pid != self.group);

        let leaders: HashSet<_> = members.iter().map(|member| member.pid).chain(self.groups()).collect();
        let mut seen = HashSet::new();
        let mut targets = Vec::new();
        for member in &members {
            let target = match member.group {
                Some(group) if !member.is_in_our_session || leaders.contains(&group) => Target::Group(group),
                _ => Target::Process(member.pid),
            };

            let is_new = seen.insert(target);
            if is_new {
                targets.push(target);
            }
        }
        targets
    }

    /// Returns `None` if the system does not list descendants.
    fn members(&self, spared: &[Pid]) -> Option<Vec<Member>> {
        let root = self.root?;
        let tree = ProcessTree::open();
        let our_session = unistd::getsid(None);

        // A group or session in an outer PID namespace has id 0, which nix allows but rustix
        // doesn't.
        let member = |id| {
            let pid = tree.pid(id)?;
            let process = Some(unistd::Pid::from_raw(pid.as_raw_pid()));
            let group = Pid::from_raw(unistd::getpgid(process).ok()?.as_raw());
            let session = unistd::getsid(process).ok()?;
            Some(Member { pid, group, is_in_our_session: Ok(session) == our_session })
        };
        let is_spared = |member: &Member| member.group.is_some_and(|group| spared.contains(&group));

        let ids = walk(&tree, root, &self.excluded)?;
        Some(ids.into_iter().filter_map(member).filter(|member| !is_spared(member)).collect())
    }
}

/// Lists the descendants of `root`, parents first, without the trees of `excluded`.
fn walk(tree: &ProcessTree, root: ProcId, excluded: &[ProcId]) -> Option<Vec<ProcId>> {
    let mut seen: HashSet<_> = excluded.iter().copied().collect();
    let mut add_new = |children: Vec<ProcId>, found: &mut Vec<ProcId>| {
        for child in children {
            let is_new = seen.insert(child);
            if is_new {
                found.push(child);
            }
        }
    };

    let mut found = Vec::new();
    let mut visited = 0;
    // The second pass finds the processes that became orphans during the first pass.
    for _ in 0..2 {
        add_new(tree.children(root)?, &mut found);
        while let Some(&parent) = found.get(visited) {
            add_new(tree.children(parent).unwrap_or_default(), &mut found);
            visited += 1;
        }
    }
    Some(found)
}
