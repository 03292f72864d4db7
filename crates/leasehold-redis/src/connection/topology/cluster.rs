//! Discovery of a slot's primary in a cluster.
//!
//! # Implementation
//!
//! A `MOVED` redirect is used for the next connection only, so a lagging node cannot mislead the
//! client for long. Without a redirect, the configured and the discovered nodes are asked for the
//! slots, so the cluster can be found even after all configured nodes have been replaced.

use std::collections::HashSet;
use std::time::Duration;

use futures::future::join_all;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{ATTEMPT_DELAY, BackendError, BackendErrorKind, Endpoint, Host};
use redis::Value;
use tokio::time::timeout;

use super::majority::majority_response;
use super::unavailable;
use crate::connection::dialer::Dialer;
use crate::error::corrupt;

const SLOTS: u16 = 16_384;

/// The number of nodes remembered in addition to the configured nodes.
const MAX_DISCOVERED_NODES: usize = 8;

pub(crate) struct Cluster {
    slot: u16,
    discovered: Mutex<DiscoveredNodes>,
}

#[derive(Default)]
struct DiscoveredNodes {
    /// The target of the last `MOVED` reply.
    redirect: Option<Host>,
    nodes: HashSet<Host>,
}

/// The slots of one primary.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SlotRange {
    from: u16,
    to: u16,
    primary: Host,
}

impl Cluster {
    pub(super) fn new(hash_tag: &str) -> Self {
        Self { slot: slot_of(hash_tag), discovered: Mutex::default() }
    }

    pub(super) async fn primary(
        &self,
        dialer: &Dialer,
        what: &str,
        time_limit: Duration,
    ) -> Result<Host, BackendError> {
        if let Some(hint) = self.discovered.lock().redirect.take() {
            return Ok(hint);
        }

        let ranges = self.slots(dialer, what, time_limit).await?;
        let found = ranges.into_iter().find(|range| (range.from..=range.to).contains(&self.slot));
        let Some(range) = found else {
            let error = unavailable(format!("{what}: no Redis cluster node serves slot {}", self.slot));
            return Err(error.with_remedy(BackendErrorKind::Unavailable, "check `redis-cli cluster info`"));
        };
        Ok(range.primary)
    }

    /// Returns all primaries that have slots.
    pub(super) async fn primaries(
        &self,
        dialer: &Dialer,
        what: &str,
        time_limit: Duration,
    ) -> Result<Vec<Host>, BackendError> {
        let ranges = self.slots(dialer, what, time_limit).await?;

        let mut seen = HashSet::new();
        let mut primaries = Vec::new();
        for range in ranges {
            let is_new = seen.insert(range.primary.clone());
            if is_new {
                primaries.push(range.primary);
            }
        }
        Ok(primaries)
    }

    async fn slots(
        &self,
        dialer: &Dialer,
        what: &str,
        time_limit: Duration,
    ) -> Result<Vec<SlotRange>, BackendError> {
        let mut nodes = dialer.configured().resolve_all().await?;
        let discovered = self.discovered.lock().nodes.clone();
        let lookups = discovered.into_iter().map(|host| async move {
            // A name without known addresses must not delay the vote for long.
            let resolved = timeout(ATTEMPT_DELAY * 2, dialer.endpoints_of(host).resolve()).await;
            resolved.ok()?.ok()
        });
        for endpoints in join_all(lookups).await.into_iter().flatten() {
            nodes.extend(endpoints);
        }

        let mut seen = HashSet::new();
        nodes.retain(|node| seen.insert(node.address()));

        let queries = nodes.iter().map(|node| query_slots(dialer, what, node));
        let ranges = majority_response(queries, time_limit).await?;

        let primaries = ranges.iter().map(|range| range.primary.clone());
        self.discovered.lock().nodes = primaries.take(MAX_DISCOVERED_NODES).collect();
        Ok(ranges)
    }

    /// Records a `MOVED <slot> <endpoint>` reply. An empty host means `reported_by`.
    pub(super) fn on_moved(&self, reported_by: &str, refusal: &str) {
        let target = refusal.split(' ').next_back().unwrap_or_default();
        let Some((host, port)) = target.rsplit_once(':') else { return };
        let Ok(port) = port.parse() else { return };

        let host = if host.is_empty() { reported_by } else { host };
        self.discovered.lock().redirect = Some(Host::new(host, port));
    }
}

async fn query_slots(dialer: &Dialer, what: &str, node: &Endpoint) -> Result<Vec<SlotRange>, BackendError> {
    const NO_CLUSTER: [&str; 2] = ["cluster support disabled", "unknown command 'CLUSTER'"];

    let mut command = redis::cmd("CLUSTER");
    command.arg("SLOTS");
    let answer = dialer.request_once(dialer.config().credentials(), what, node, &command).await;
    let answer = answer.map_err(|error| {
        if !NO_CLUSTER.iter().any(|words| error.message().contains(words)) {
            return error;
        }
        let message = format!("{what}: Redis at {node} is not a cluster node");
        BackendError::new(BackendErrorKind::InvalidConfig, message).with_source(error)
    })?;

    let mut ranges = parse_slots(dialer.advertised_name(node), answer).ok_or_else(|| corrupt(what))?;
    ranges.sort_unstable_by_key(|range| range.from);
    Ok(ranges)
}

/// Parses `[[from, to, [host, port, …], replica…]…]`. A missing host means `asked`.
fn parse_slots(asked: &str, answer: Value) -> Option<Vec<SlotRange>> {
    let ranges: Vec<Vec<Value>> = redis::from_redis_value(answer).ok()?;
    ranges.iter().map(|range| parse_range(asked, range)).collect()
}

fn parse_range(asked: &str, range: &[Value]) -> Option<SlotRange> {
    let [from, to, Value::Array(primary), ..] = range else { return None };
    let [host, port, ..] = primary.as_slice() else { return None };

    let host: Option<String> = redis::from_redis_value_ref(host).ok()?;
    let host = match host.as_deref() {
        None | Some("" | "?") => asked,
        Some(host) => host,
    };
    let primary = Host::new(host, redis::from_redis_value_ref(port).ok()?);

    let from = redis::from_redis_value_ref(from).ok()?;
    let to = redis::from_redis_value_ref(to).ok()?;
    Some(SlotRange { from, to, primary })
}

/// Returns the slot of a hash tag: CRC-16/XMODEM, modulo the number of slots.
fn slot_of(hash_tag: &str) -> u16 {
    const POLYNOMIAL: u16 = 0x1021;
    const TOP_BIT: u16 = 0x8000;

    let mut crc = 0;
    for byte in hash_tag.bytes() {
        crc ^= u16::from(byte) << u8::BITS;
        for _ in 0..u8::BITS {
            crc = if crc & TOP_BIT == 0 { crc << 1 } else { (crc << 1) ^ POLYNOMIAL };
        }
    }

    crc % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RedisConfig;

    #[test]
    fn slot_numbers_match_redis() {
        // The first is the check value of CRC-16/XMODEM. The rest come from CLUSTER KEYSLOT.
        assert_eq!(slot_of("123456789"), 0x31C3);
        assert_eq!(slot_of("foo"), 12_182);
        assert_eq!(slot_of("leasehold"), 15_249);
    }

    fn text(text: &str) -> Value {
        Value::BulkString(text.as_bytes().to_vec())
    }

    fn slot_reply(from: i64, to: i64, host: Value, port: i64) -> Value {
        let node = Value::Array(vec![host, Value::Int(port), text("id"), Value::Array(vec![])]);
        Value::Array(vec![Value::Int(from), Value::Int(to), node.clone(), node])
    }

    #[test]
    fn slot_replies_parse_with_ipv4_ipv6_and_missing_hosts() {
        let answer = Value::Array(vec![
            slot_reply(0, 100, text("10.0.0.1"), 1),
            slot_reply(101, 200, text("::1"), 2),
            slot_reply(201, 300, Value::Nil, 3),
            slot_reply(301, 16_383, text(""), 4),
        ]);

        let primaries: Vec<String> = parse_slots("fe80::1", answer)
            .unwrap()
            .into_iter()
            .map(|range| range.primary.to_string())
            .collect();

        assert_eq!(primaries, ["10.0.0.1:1", "[::1]:2", "[fe80::1]:3", "[fe80::1]:4"]);
        assert_eq!(parse_slots("a:1", Value::Array(vec![Value::Array(vec![Value::Int(1)])])), None);
        assert_eq!(parse_slots("a:1", text("x")), None);
    }

    #[tokio::test]
    async fn a_moved_redirect_is_used_once() {
        let dialer = Dialer::new(RedisConfig::cluster(["127.0.0.1:1"])).unwrap();
        let cluster = Cluster::new("leasehold");

        for (refusal, hint) in
            [("MOVED 1 b:2", "b:2"), ("MOVED 1 :3", "a:3"), ("MOVED 1 fe80::1:4", "[fe80::1]:4")]
        {
            cluster.on_moved("a", refusal);
            let time_limit = Duration::from_secs(5);
            assert_eq!(cluster.primary(&dialer, "test", time_limit).await.unwrap().to_string(), hint);
            let error = cluster.primary(&dialer, "test", time_limit).await.unwrap_err();
            assert_eq!(error.kind(), BackendErrorKind::Unavailable, "no server listens there");
        }

        cluster.on_moved("a:1", "MOVED");
        assert_eq!(cluster.discovered.lock().redirect, None);
    }
}
