//! Compares the search with an independent implementation, on random histories of which about half
//! are linearizable.

use fastrand::Rng;
use leasehold_history::wgl::{Linearizability, Model, Pending, linearizable};
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::Specification;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Operation {
    Read(u8),
    Write(u8),
    CompareAndSet(u8, u8, bool),
}

struct Cell;

fn step(state: u8, operation: &Operation) -> Option<u8> {
    match *operation {
        Operation::Read(value) => (value == state).then_some(state),
        Operation::Write(value) => Some(value),
        Operation::CompareAndSet(old, new, done) => {
            ((old == state) == done).then_some(if done { new } else { state })
        }
    }
}

impl Model for Cell {
    type State = u8;
    type Operation = Operation;

    fn initial(&self) -> u8 {
        0
    }

    fn step(&self, state: &u8, operation: &Operation) -> Option<u8> {
        step(*state, operation)
    }
}

impl Specification for Cell {
    type State = u8;
    type Operation = Operation;

    fn init() -> u8 {
        0
    }

    fn apply(operation: &Operation, state: &u8) -> (bool, u8) {
        step(*state, operation).map_or((false, *state), |state| (true, state))
    }
}

/// Generates operations of several sequential processes. Some replies are lost, and the process
/// then continues as a new process.
fn random(rng: &mut Rng) -> Vec<Pending<Operation>> {
    let processes = rng.usize(1..5);
    let mut pending: Vec<Option<usize>> = vec![None; processes];
    let mut operations: Vec<Pending<Operation>> = Vec::new();
    let mut state = 0;

    for point in 0..rng.usize(4..32) {
        let process = &mut pending[rng.usize(0..processes)];
        if let Some(place) = process.take() {
            if rng.u8(0..8) > 0 {
                operations[place].end = Some(point);
            } else if !matches!(operations[place].operation, Operation::Write(_)) {
                operations.remove(place);
                let later = pending.iter_mut().flatten().filter(|other| **other > place);
                later.for_each(|other| *other -= 1);
            }
            continue;
        }

        *process = Some(operations.len());
        // Mostly use the current state: with random values, a valid order is rare.
        let old = if rng.u8(0..8) > 0 { state } else { rng.u8(0..3) };
        let new = rng.u8(0..3);
        let operation = match rng.u8(0..3) {
            0 => Operation::Read(old),
            1 => Operation::Write(new),
            _ => Operation::CompareAndSet(old, new, rng.u8(0..8) > 0),
        };

        state = step(state, &operation).unwrap_or(state);
        operations.push(Pending { operation, begin: point, end: None });
    }

    // Only a write can be checked without its reply.
    operations.retain(|pending| pending.end.is_some() || matches!(pending.operation, Operation::Write(_)));
    operations
}

/// Runs the independent search, which does not support lost replies. A write that returns last
/// stands in for a lost write.
fn other_verdict(operations: &[Pending<Operation>]) -> bool {
    let mut points = Vec::new();
    for (process, pending) in operations.iter().enumerate() {
        let end = pending.end.unwrap_or(usize::MAX - process);
        points.push((pending.begin, process, Action::Call(pending.operation)));
        points.push((end, process, Action::Response(pending.operation)));
    }
    points.sort_by_key(|(point, ..)| *point);
    let actions: Vec<_> = points.into_iter().map(|(_, process, action)| (process, action)).collect();
    actions.is_empty() || WGLChecker::<Cell>::is_linearizable(History::from_actions(actions))
}

#[test]
fn checker_agrees_with_an_independent_implementation() {
    let mut rng = Rng::with_seed(1);
    let mut holds = [0, 0];
    for round in 0..20_000 {
        let operations = random(&mut rng);
        let ours = linearizable(&Cell, &operations, 1_000_000);
        assert!(!matches!(ours, Linearizability::Undecided { .. }), "round {round}: {operations:?}");
        let ours = ours == Linearizability::Holds;
        assert_eq!(ours, other_verdict(&operations), "round {round}: {operations:?}");
        holds[usize::from(ours)] += 1;
    }
    assert!(holds.iter().all(|count| *count > 4_000), "{holds:?}");
}

#[test]
fn lost_replies_do_not_make_the_search_exponential() {
    let mut operations = Vec::new();
    for number in 0..200 {
        let begin = 10 * usize::from(number);
        operations.push(Pending { operation: Operation::Write(number), begin, end: None });
        operations.push(Pending { operation: Operation::Write(255), begin: begin + 1, end: Some(begin + 2) });
        operations.push(Pending {
            operation: Operation::Read(if number % 2 == 0 { number } else { 255 }),
            begin: begin + 3,
            end: Some(begin + 4),
        });
    }
    assert_eq!(linearizable(&Cell, &operations, 10_000), Linearizability::Holds);
    operations.push(Pending { operation: Operation::Read(0), begin: 9_000, end: Some(9_001) });
    assert_eq!(linearizable(&Cell, &operations, 10_000), Linearizability::Broken { operation: 600 });
}

#[test]
fn search_that_exceeds_its_budget_is_undecided() {
    let begin = |operation, begin| Pending { operation, begin, end: Some(100 + begin) };
    let operations: Vec<_> = (0..20).map(|number| begin(Operation::Write(number as u8), number)).collect();
    assert_eq!(linearizable(&Cell, &operations, 1_000), Linearizability::Undecided { operation: 0 });
}
