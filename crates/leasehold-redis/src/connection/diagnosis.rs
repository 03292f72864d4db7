//! Follow-up requests that find the cause of an error when the server's message doesn't give one.

use leasehold_core::backend::{BackendError, BackendErrorKind};
use redis::Value;

use super::Connection;
use crate::error::UNKNOWN_IN_SCRIPT;

const WHAT: &str = "diagnosing an error";

/// The commands called by the scripts.
const SCRIPT_COMMANDS: &str = "DEL EXISTS GET HDEL HEXISTS HGET HMGET HSET MGET PEXPIRE PTTL PUBLISH SET \
    TIME TYPE ZADD ZLEXCOUNT ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZREM ZREVRANGEBYLEX ZSCORE";

impl Connection {
    /// Adds the cause to `error`, if the server reveals it. `keys` are the keys of the failed
    /// request.
    pub(super) async fn diagnose(&self, error: BackendError, keys: &[&str]) -> BackendError {
        match error.kind() {
            BackendErrorKind::Corrupt => self.report_foreign_keys(error, keys).await,
            BackendErrorKind::Unsupported if error.message().contains(UNKNOWN_IN_SCRIPT) => {
                self.report_missing_commands(error).await
            }
            _ => error,
        }
    }

    async fn report_foreign_keys(&self, error: BackendError, keys: &[&str]) -> BackendError {
        let mut foreign = Vec::new();
        for key in keys {
            match self.read::<String>(WHAT, redis::cmd("TYPE").arg(key)).await {
                Ok(kind) if kind != "none" && kind != expected_key_type(key) => {
                    foreign.push(format!("{key} is a {kind}"));
                }
                Ok(_) => {}
                Err(_) => return error,
            }
        }

        if foreign.is_empty() {
            return error;
        }

        foreign.retain(|key| !error.message().contains(key));
        let found = [&[error.message().to_owned()], &*foreign].concat().join(", ");
        let remedy = "another program has written there: remove its keys, or use another namespace";
        BackendError::new(BackendErrorKind::Corrupt, found)
            .with_remedy(BackendErrorKind::Corrupt, remedy)
            .with_source(error)
    }

    async fn report_missing_commands(&self, error: BackendError) -> BackendError {
        let commands: Vec<&str> = SCRIPT_COMMANDS.split(' ').collect();
        let known = self.read::<Vec<Value>>(WHAT, redis::cmd("COMMAND").arg("INFO").arg(&commands)).await;

        let known = commands.into_iter().zip(known.unwrap_or_default());
        let missing: Vec<&str> =
            known.filter(|(_, info)| *info == Value::Nil).map(|(name, _)| name).collect();
        if missing.is_empty() {
            return error;
        }

        let remedy = format!("enable {}: see rename-command in the server's settings", missing.join(", "));
        error.with_remedy(BackendErrorKind::Unsupported, &remedy)
    }
}

fn expected_key_type(key: &str) -> &'static str {
    // The database number may follow the namespace.
    let after_namespace = key.split_once('}').map_or("", |(_, rest)| rest);
    let name = after_namespace.split_once(':').map_or(key, |(_, name)| name);

    match name.split(':').next().unwrap_or_default() {
        "index" | "registers" | "sessions" => "zset",
        "entries" | "register" => "hash",
        _ => "string",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::*;

    #[test]
    fn the_script_command_list_matches_the_lua_sources() {
        let mut called = BTreeSet::new();
        for folder in ["scripts", "single_key/scripts"] {
            for file in fs::read_dir(format!("{}/src/{folder}", env!("CARGO_MANIFEST_DIR"))).unwrap() {
                let text = fs::read_to_string(file.unwrap().path()).unwrap();
                let calls = text.split("call('").skip(1);
                called.extend(calls.map(|call| call.split('\'').next().unwrap().to_owned()));
            }
        }

        assert_eq!(Vec::from_iter(called).join(" "), SCRIPT_COMMANDS);
    }
}
