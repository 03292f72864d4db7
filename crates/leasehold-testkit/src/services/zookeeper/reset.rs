//! The reset of a used ZooKeeper server to an empty state.

use std::collections::BTreeSet;
use std::io;

use super::raw_client::{RawClient, end_session};
use crate::servers::ZooKeeperServer;

/// The subtree that a server keeps for itself.
const SYSTEM_SUBTREE: &str = "/zookeeper";

/// Deletes all nodes and ends all sessions.
pub(super) async fn reset_server(server: &ZooKeeperServer) -> io::Result<()> {
    let endpoint = server.endpoint();
    // The loop below also ends the session of this client.
    delete_all(&mut RawClient::connect(&endpoint).await?).await?;
    for session in sessions(&server.four_letter("dump").await) {
        end_session(&endpoint, session).await?;
    }
    Ok(())
}

async fn delete_all(client: &mut RawClient) -> io::Result<()> {
    // `found` lists parents before their children.
    let (mut unread, mut found) = (vec![String::new()], Vec::new());
    while let Some(node) = unread.pop() {
        let top = if node.is_empty() { "/" } else { &node };
        let children = client.children(top).await?;
        unread.extend(
            children.iter().map(|child| format!("{node}/{child}")).filter(|child| child != SYSTEM_SUBTREE),
        );
        found.push(node);
    }
    for node in found.iter().skip(1).rev() {
        client.delete(node).await?;
    }
    Ok(())
}

/// Returns the distinct session ids in the reply to `dump`. Ignores the final section on
/// connections, because a connection may briefly outlive its session.
fn sessions(dump: &str) -> BTreeSet<i64> {
    let (sessions, _connections) =
        dump.split_once("Connections dump").expect("ZooKeeper lists its connections");
    let words = sessions.split(|c: char| !c.is_ascii_alphanumeric());
    let ids = words.filter_map(|word| u64::from_str_radix(word.strip_prefix("0x")?, 16).ok());
    ids.map(u64::cast_signed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reset_deletes_all_nodes_and_sessions() {
        let server = ZooKeeperServer::start(crate::servers::ServerOptions::default()).await;
        let mut client = RawClient::connect(&server.endpoint()).await.unwrap();
        for path in ["/a", "/a/b", "/a/b/c", "/d"] {
            client.create(path, b"").await.unwrap();
        }
        assert_eq!(sessions(&server.four_letter("dump").await).len(), 1);
        reset_server(&server).await.unwrap();
        assert_eq!(sessions(&server.four_letter("dump").await), BTreeSet::new());
        let mut client = RawClient::connect(&server.endpoint()).await.unwrap();
        assert_eq!(client.children("/").await.unwrap(), ["zookeeper"]);
    }
}
