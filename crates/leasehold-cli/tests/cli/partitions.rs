//! `leasehold who` for the group of a partition.

use std::time::Duration;

use leasehold::admin::{MemberState, Recipe};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use leasehold_fixtures::until;
use serde_json::json;

use crate::fixture::{json_output, output, text};

#[tokio::test]
async fn who_shows_member_states_and_claims() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = format!("etcd://{}?ttl=60s&connect_timeout=60s&request_timeout=30s", server.endpoint());
    let coordinator = leasehold::connect(&url).await.unwrap();
    let _plain = coordinator.group("sync").join("plain").await.unwrap();

    let inspect = async {
        until(async || {
            let members = coordinator.admin().contenders(Recipe::Group, "sync").await.unwrap();
            let mut claims = members.into_iter().filter_map(|member| member.details?.claims);
            claims.any(|claims| claims.state == MemberState::Offering)
        })
        .await;

        let listed = json_output(&url, &["who", "sync", "--json"]).await;
        assert_eq!(listed["queue"][0].get("claims"), None);
        assert_eq!(listed["queue"][1]["claims"], json!({ "state": "offering", "new": true, "count": 3 }));

        let printed = output(&url, &["who", "sync"]).await;
        let words = text(&printed.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
        for expected in ["STANDING STATE CLAIMS HOST", "1 holds - - ", "2 holds offering,new 3 "] {
            assert!(words.contains(expected), "{words}");
        }
    };

    let partition =
        coordinator.group("sync").partition(["a", "b", "c"]).unwrap().settling_time(Duration::MAX);
    partition.run(inspect, async |_| Err("no database".into())).await.unwrap();
}
