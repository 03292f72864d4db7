//! The administration of a Redis server's users and limits.

use leasehold_core::Namespace;

use crate::contract::Access;
use crate::servers::{RedisClient, RedisReply};

/// Administrator connections to all servers of a test service. They stay open, so they outlast a
/// new password and a connection limit.
#[derive(Default)]
pub(super) struct RedisAdmin {
    clients: Vec<RedisClient>,
}

impl RedisAdmin {
    /// Connects to the servers, unless the connections exist.
    pub(super) async fn connect(&mut self, endpoints: Vec<String>) {
        for endpoint in &endpoints[self.clients.len()..] {
            self.clients.push(RedisClient::connect(endpoint).await.expect("the server is running"));
        }
    }

    async fn command(&mut self, words: &[&str]) {
        for client in &mut self.clients {
            let reply = client.command(words).await.expect("the server replies");
            assert!(!matches!(reply, RedisReply::Error(_)), "{words:?}: {reply:?}");
        }
    }

    pub(super) async fn require_password(&mut self, namespace: &Namespace, password: &str) {
        let (namespace, password) = (namespace.as_str(), format!(">{password}"));
        let (keys, channels) = (format!("~{{{namespace}}}:*"), format!("&{{{namespace}}}:*"));
        self.command(&["ACL", "SETUSER", Access::USER, "on", &password, "+@all", &keys, &channels]).await;
        self.command(&["ACL", "SETUSER", Access::GUEST, "on", &password, "+@all"]).await;
        self.command(&["ACL", "SETUSER", "default", "resetpass", ">of the administrator"]).await;
    }

    pub(super) async fn change_password(&mut self, password: &str) {
        self.command(&["ACL", "SETUSER", Access::USER, "resetpass", &format!(">{password}")]).await;
    }

    pub(super) async fn set(&mut self, setting: &str, value: &str) {
        self.command(&["CONFIG", "SET", setting, value]).await;
    }
}
