//! The API server behind a reverse proxy that answers in its place.

use std::path::PathBuf;

use futures_util::future::join_all;
use kube::config::Kubeconfig;
use leasehold::ErrorKind;
use leasehold_fixtures::proxy_outage::{Outage, check_loops, check_requests};
use leasehold_fixtures::servers::{Answer, NginxServer};
use leasehold_kubernetes::{KubernetesBackend, KubernetesConfig};
use leasehold_testkit::is_busy;
use serde_json::json;

use crate::fixture::*;

const ANSWERS: [Answer; 11] = [
    Answer::Empty(404),
    Answer::Page(502),
    Answer::Page(200),
    Answer::Page(400),
    Answer::Page(401),
    Answer::Page(403),
    Answer::Page(413),
    Answer::Page(429),
    Answer::Json(200),
    Answer::Json(422),
    Answer::Redirect,
];

/// Starts a proxy, and returns it with a kubeconfig that names it.
async fn start_nginx(fixture: &Fixture) -> (NginxServer, PathBuf) {
    let nginx = NginxServer::in_front_of_kubernetes(fixture.api()).await;
    let url = format!("http://{}", nginx.endpoint());
    (nginx, fixture.api().kubeconfig_with(&url, json!({"token": "app"})))
}

#[tokio::test]
#[ignore = "needs kube-apiserver and nginx"]
async fn proxy_generated_responses_count_as_lost_replies() {
    let fixture = Fixture::new().await;
    let (nginx, kubeconfig) = start_nginx(&fixture).await;
    leasehold_tls::install_provider().unwrap();
    let client = kube::Client::try_from(Kubeconfig::read_from(&kubeconfig).unwrap()).unwrap();
    let own = KubernetesBackend::new(KubernetesConfig::new(&fixture.namespace).kubeconfig(kubeconfig));
    let shared = KubernetesBackend::from_client(client, &fixture.namespace);

    for backend in [own, shared] {
        check_requests(&nginx, &backend.unwrap(), &ANSWERS).await;
    }
}

async fn check_loops_with_several_answers(outage: Outage) {
    let fixture = Fixture::new().await;
    let check = async |(index, answer)| {
        let (nginx, kubeconfig) = start_nginx(&fixture).await;
        let url = format!("kubernetes://{}/{index}?kubeconfig={}", fixture.namespace, kubeconfig.display());
        check_loops(&nginx, || leasehold::builder(&url).unwrap(), answer, outage).await;
    };

    let answers =
        [Answer::Empty(404), Answer::Page(502), Answer::Page(401), Answer::Json(200), Answer::Redirect];
    join_all(answers.into_iter().enumerate().map(check)).await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver and nginx"]
async fn long_running_calls_survive_a_short_outage() {
    check_loops_with_several_answers(Outage::Short).await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver and nginx"]
async fn long_running_calls_survive_an_outage_longer_than_the_ttl() {
    check_loops_with_several_answers(Outage::BeyondTtl).await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver and nginx"]
async fn the_first_connect_fails_on_a_login_page_or_redirect() {
    let fixture = Fixture::new().await;
    let (nginx, kubeconfig) = start_nginx(&fixture).await;

    for (answer, kind) in
        [(Answer::Page(401), ErrorKind::Unauthenticated), (Answer::Redirect, ErrorKind::InvalidConfig)]
    {
        nginx.answer(answer).await;
        let error = fixture.try_connect(kubeconfig.clone(), TTL).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(&answer.status()), "{error}");
    }
}

/// If the page counted as a refusal, the counter would add again, or report that nothing was added.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_write_answered_with_an_error_page_is_applied_only_once() {
    let fixture = Fixture::new().await;
    let coordinator = fixture.connect(fixture.via_gateway(), HOUR).await;
    let counter = coordinator.counter("c");
    let mut sum = counter.add(1).await.unwrap();

    for status in ["200 OK", "302 Found", "401 No", "403 No", "404 No", "409 No", "422 No", "429 No"] {
        let write = fixture.gateway.catch(&["PATCH"]);
        let (added, ()) = tokio::join!(counter.add(1), async {
            let mut write = soon(write).await;
            assert!(write.deliver().await.contains("200"));
            write.answer(status);
        });

        sum += 1;
        match added {
            Ok(added) => assert_eq!(added, sum, "{status}"),
            // A slow server has not shown the outcome within the request timeout.
            Err(error) => assert_eq!(error.kind(), ErrorKind::Indeterminate, "{error}"),
        }
        assert_eq!(counter.read().await.unwrap(), sum, "{status}");
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_200_from_the_proxy_is_not_mistaken_for_a_release() {
    let fixture = Fixture::new().await;
    let coordinator = fixture.connect(fixture.via_gateway(), HOUR).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();

    let deletion = fixture.gateway.catch(&["DELETE"]);
    let (released, ()) = tokio::join!(guard.release(), async {
        soon(deletion).await.answer_with("200 OK", "{}");
    });

    released.unwrap();
    assert!(!is_busy(fixture.coordinator().await.mutex("a").try_lock().await));
}
