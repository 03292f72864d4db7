//! A search for an order of operations that explains their results.
//!
//! # Implementation
//!
//! This is Wing and Gong's search ("Testing and verifying concurrent objects", 1993) with Lowe's
//! just-in-time linearization ("Testing for linearizability", 2017).
//!
//! 1. The search follows the events with a set of configurations. A configuration is a state of the
//!    object, plus the pending operations that have taken effect.
//! 2. When an operation returns, each configuration is extended by pending operations in every
//!    order, until the returning operation has taken effect.
//! 3. Configurations where this is impossible are dropped. If none remains, no order exists.
//!
//! A lost operation never returns, and so stays pending. Four rules keep each lost operation from
//! doubling the configurations:
//!
//! 1. Lost operations are tried only before an operation that needs them. Any other operation
//!    either overwrites their effect, or keeps the state, so that they can follow it instead. This
//!    is why operations of a [`Model`] must not build on the state.
//! 2. Among equal lost operations, only the first is tried.
//! 3. An operation is forgotten once it can never take effect, or has taken effect in all
//!    configurations.
//! 4. A configuration is dropped if it differs from another only by additional lost operations.
//!
//! The cost is linear in the operations, times the configurations, times the lost operations. More
//! overlap between operations means more configurations.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::Hash;

/// A sequential object like a register: each operation keeps the state, or replaces it with an
/// independent state. A counter does not qualify, because an increment depends on the old state.
pub trait Model {
    /// The object's state.
    type State: Clone + Eq + Hash;
    /// An operation with its result, if known. Equal operations are interchangeable.
    type Operation: PartialEq;

    /// Returns the initial state.
    fn initial(&self) -> Self::State;

    /// Returns the state after the operation, or `None` if its result is impossible in `state`.
    fn step(&self, state: &Self::State, operation: &Self::Operation) -> Option<Self::State>;

    /// Returns `true` if the operation cannot take effect in this or any later state.
    fn is_dead(&self, _state: &Self::State, _operation: &Self::Operation) -> bool {
        false
    }
}

/// An operation with its start and end. All points in time must be distinct.
#[derive(Debug, Clone)]
pub struct Pending<O> {
    /// The operation.
    pub operation: O,
    /// The time of the request.
    pub begin: usize,
    /// The time of the reply; `None` if the operation may take effect at any later time, or never.
    pub end: Option<usize>,
}

/// The result of the search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Linearizability {
    /// A valid order exists.
    Holds,
    /// No valid order exists once this operation returns.
    Broken {
        /// The operation's index.
        operation: usize,
    },
    /// The search stopped at this operation with too many configurations.
    Undecided {
        /// The operation's index.
        operation: usize,
    },
}

/// Configurations, keyed by state and by the applied operations that will return. Each value lists
/// sets of applied lost operations, and no set contains another.
struct Configurations<S>(HashMap<(S, BTreeSet<usize>), Vec<BTreeSet<usize>>>);

#[derive(Clone)]
struct Configuration<S> {
    state: S,
    returning: BTreeSet<usize>,
    lost: BTreeSet<usize>,
}

impl<S: Clone + Eq + Hash> Configurations<S> {
    fn new() -> Self {
        Self(HashMap::new())
    }

    /// Adds `new` and returns `true`, unless an existing configuration allows all the same steps.
    fn admit(&mut self, new: &Configuration<S>) -> bool {
        let group = self.0.entry((new.state.clone(), new.returning.clone())).or_default();
        if group.iter().any(|lost| lost.is_subset(&new.lost)) {
            return false;
        }
        group.retain(|lost| !new.lost.is_subset(lost));
        group.push(new.lost.clone());
        true
    }

    fn into_iter(self) -> impl Iterator<Item = Configuration<S>> {
        self.0.into_iter().flat_map(|((state, returning), group)| {
            group.into_iter().map(move |lost| Configuration {
                state: state.clone(),
                returning: returning.clone(),
                lost,
            })
        })
    }
}

/// Searches for a valid order, visiting up to `most` configurations per returning operation.
pub fn linearizable<M: Model>(
    model: &M,
    operations: &[Pending<M::Operation>],
    most: usize,
) -> Linearizability {
    let mut points: Vec<(usize, usize, bool)> = Vec::new();
    for (place, operation) in operations.iter().enumerate() {
        points.push((operation.begin, place, true));
        points.extend(operation.end.map(|end| (end, place, false)));
    }
    points.sort_unstable();

    let mut pending: BTreeSet<usize> = BTreeSet::new();
    let first = Configuration { state: model.initial(), returning: BTreeSet::new(), lost: BTreeSet::new() };
    let mut configurations = vec![first];
    for (_, place, begins) in points {
        if begins {
            pending.insert(place);
            continue;
        }

        let Some(reached) = returned(model, operations, &pending, place, configurations, most) else {
            return Linearizability::Undecided { operation: place };
        };
        if reached.is_empty() {
            return Linearizability::Broken { operation: place };
        }

        pending.remove(&place);
        configurations = settled(model, operations, &mut pending, reached);
    }

    Linearizability::Holds
}

/// Returns all configurations in which the operation `returns` has taken effect, or `None` if the
/// search exceeds `most`.
fn returned<M: Model>(
    model: &M,
    operations: &[Pending<M::Operation>],
    pending: &BTreeSet<usize>,
    returns: usize,
    configurations: Vec<Configuration<M::State>>,
    most: usize,
) -> Option<Vec<Configuration<M::State>>> {
    let (returning, lost): (Vec<usize>, Vec<usize>) =
        pending.iter().partition(|place| operations[**place].end.is_some());
    let mut seen = Configurations::new();
    let mut reached = Configurations::new();
    let mut open: VecDeque<_> = configurations.into_iter().filter(|start| seen.admit(start)).collect();
    let mut looked_at = 0;

    // Breadth first, so configurations with fewer operations keep redundant larger ones out.
    while let Some(mut configuration) = open.pop_front() {
        if configuration.returning.remove(&returns) {
            reached.admit(&configuration);
            continue;
        }

        let mut after_lost = None;
        for place in returning.iter().filter(|place| !configuration.returning.contains(place)) {
            let operation = &operations[*place].operation;
            let next: Vec<_> = match model.step(&configuration.state, operation) {
                Some(state) => vec![Configuration { state, ..configuration.clone() }],
                None => {
                    let after_lost = after_lost
                        .get_or_insert_with(|| with_lost(model, operations, &lost, &configuration, most));
                    looked_at += after_lost.len();
                    let step = |after: &Configuration<M::State>| {
                        Some(Configuration { state: model.step(&after.state, operation)?, ..after.clone() })
                    };
                    after_lost.iter().filter_map(step).collect()
                }
            };

            for mut next in next {
                next.returning.insert(*place);
                if seen.admit(&next) {
                    open.push_back(next);
                }
            }
        }

        looked_at += 1;
        if looked_at > most {
            return None;
        }
    }

    Some(reached.into_iter().collect())
}

/// Removes dead lost operations from each configuration. Also removes a lost operation from
/// `pending` if it is applied or dead in all configurations.
fn settled<M: Model>(
    model: &M,
    operations: &[Pending<M::Operation>],
    pending: &mut BTreeSet<usize>,
    mut configurations: Vec<Configuration<M::State>>,
) -> Vec<Configuration<M::State>> {
    let is_dead = |state: &M::State, place: usize| model.is_dead(state, &operations[place].operation);
    for Configuration { state, lost, .. } in &mut configurations {
        lost.retain(|place| !is_dead(state, *place));
    }
    let over = |place: &usize| {
        operations[*place].end.is_none()
            && configurations.iter().all(|c| c.lost.contains(place) || is_dead(&c.state, *place))
    };
    let over: BTreeSet<usize> = pending.iter().copied().filter(over).collect();
    pending.retain(|place| !over.contains(place));
    let mut kept = Configurations::new();
    for mut configuration in configurations {
        configuration.lost.retain(|place| !over.contains(place));
        kept.admit(&configuration);
    }
    kept.into_iter().collect()
}

/// Returns up to about `most` configurations reachable through lost operations.
fn with_lost<M: Model>(
    model: &M,
    operations: &[Pending<M::Operation>],
    lost: &[usize],
    configuration: &Configuration<M::State>,
    most: usize,
) -> Vec<Configuration<M::State>> {
    let with = |from: &Configuration<M::State>, place: usize| {
        let state = model.step(&from.state, &operations[place].operation)?;
        let mut next = Configuration { state, ..from.clone() };
        next.lost.insert(place);
        Some(next)
    };

    let mut seen = Configurations::new();
    let mut found = Vec::new();
    // Retry only operations that cannot apply at once. The rest would just overwrite the previous
    // lost operation.
    let mut later = Vec::new();
    // Equal operations are interchangeable.
    let mut distinct: Vec<usize> = Vec::new();

    for place in lost.iter().filter(|place| !configuration.lost.contains(place)) {
        if distinct.iter().any(|other| operations[*other].operation == operations[*place].operation) {
            continue;
        }
        distinct.push(*place);
        match with(configuration, *place) {
            Some(next) => found.extend(seen.admit(&next).then_some(next)),
            None => later.push(*place),
        }
    }

    let mut done = 0;
    while done < found.len() && found.len() < most {
        for place in &later {
            if !found[done].lost.contains(place)
                && let Some(next) = with(&found[done], *place)
                && seen.admit(&next)
            {
                found.push(next);
            }
        }
        done += 1;
    }

    found
}
