//! The names of the stored records.

use leasehold_core::Coordinator;
use leasehold_core::admin::Stored;

use crate::contents::{
    COUNTER, DOUBLE_BARRIER, HOURLY_SCHEDULE, LATCH, LIFTED_BARRIER, PAUSED_SCHEDULE, PLACEHOLDER,
    SET_BARRIER, SETTINGS, TOKEN, registers,
};

pub(super) async fn everything_is_listed(coordinator: &Coordinator) {
    let plain = registers();
    let mut register_names = vec![COUNTER, PLACEHOLDER, SETTINGS, TOKEN];
    register_names.extend(plain.iter().map(|(name, _)| name.as_str()));
    let record_names = vec![
        "billing%2Feu%252F/2025/05 ü",
        "billing%2Feu%252F/2025/06 ü",
        "export/!",
        "export/..",
        "migrate%2Fv2 100%25/",
    ];

    for (kind, mut expected) in [
        (Stored::Register, register_names),
        (Stored::Barrier, vec![LIFTED_BARRIER, SET_BARRIER]),
        (Stored::Latch, vec![LATCH]),
        (Stored::DoubleBarrier, vec![DOUBLE_BARRIER]),
        (Stored::Record, record_names),
        (Stored::Schedule, vec![HOURLY_SCHEDULE, PAUSED_SCHEDULE]),
    ] {
        expected.sort_unstable();
        let listed = coordinator.admin().stored(kind, "").await.unwrap();
        assert_eq!(listed, expected, "every {kind} is listed");
    }
}
