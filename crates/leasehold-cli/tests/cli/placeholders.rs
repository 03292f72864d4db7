//! Placeholders that reach the CLI because no shell has expanded them.

use leasehold::config::Namespace;

use crate::cron::database;
use crate::fixture::check;
use crate::job::start_redis;

#[tokio::test(flavor = "multi_thread")]
async fn an_unexpanded_occurrence_is_rejected_unless_it_is_literal() {
    let (_directory, url) = &database();

    for occurrence in ["$(date)", "${DAY}", "eu-$DAY", "`date`", "{{ds}}", "%F", "%DATE%", "%Y-%m", "day-%d"]
    {
        let job = format!("job --occurrence {occurrence}");
        let error = check(url, &format!("once {job} --quiet -- printf ran"), 64).await;
        assert!(error.contains("not expanded") && error.contains("--literal"), "{error}");

        assert_eq!(check(url, &format!("once {job} --literal -- printf ran"), 0).await, "ran");
        assert!(check(url, &format!("history {job}"), 0).await.contains(occurrence));
        check(url, &format!("forget {job}"), 0).await;
    }

    for occurrence in ["{2027-01-30}", "us$", "$5", "100%", "5%-eu", "caf%C3%A9"] {
        assert_eq!(check(url, &format!("once job --occurrence {occurrence} -- printf ran"), 0).await, "ran");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_name_is_only_rejected_for_a_command_substitution() {
    let (_directory, url) = &database();

    for name in ["backup-$(date)", "backup-`date`"] {
        let error = check(url, &format!("once {name} -- printf ran"), 64).await;
        assert!(error.contains("command substitution"), "{error}");

        assert_eq!(check(url, &format!("once {name} --literal -- printf ran"), 0).await, "ran");
        check(url, &format!("history {name}"), 0).await;
        check(url, &format!("forget {name}"), 0).await;
    }

    for name in ["migrate$v1", "migrate${v1}", "{{migrate}}", "o`clock"] {
        assert_eq!(check(url, &format!("once {name} -- printf ran"), 0).await, "ran");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unexpanded_namespace_is_rejected_and_its_encoding_reaches_the_records() {
    let (_directory, url) = &database();
    let encoded = &format!("{url}?namespace=%24STAGE");
    let coordinator = leasehold::connect(encoded).await.unwrap();
    assert_eq!(*coordinator.namespace(), Namespace::parse("$STAGE").unwrap());
    coordinator.once("job").run(async |_| Ok::<_, ()>(())).await.unwrap().unwrap();

    let error = check(&format!("{url}?namespace=$STAGE"), "once job -- true", 64).await;

    assert!(error.contains("write $ as %24"), "{error}");
    check(encoded, "history job", 0).await;
    check(encoded, "forget job", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_refuses_an_empty_namespace_and_warns_about_an_empty_segment() {
    let (_directory, url) = &database();

    for (line, status) in [
        ("run job -- true", 0),
        ("once job --quiet -- true", 0),
        ("who job", 1),
        ("ls", 0),
        ("force-release job --yes", 0),
        ("forget job", 0),
        ("doctor", 0),
    ] {
        let error = check(&format!("{url}?namespace="), line, 64).await;
        assert!(error.contains("the namespace URL option is empty"), "{line}: {error}");

        let printed = check(&format!("{url}?namespace=team/"), line, status).await;
        assert_eq!(printed.matches("selects the namespace \"team\"").count(), 1, "{line}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_shared_with_redis_py_warns_about_an_empty_database() {
    let (server, _) = start_redis().await;

    for (path, warnings) in [("/", 1), ("/3", 0), ("", 0)] {
        let url = &format!("redis://{}{path}?connect_timeout=30s&request_timeout=30s", server.endpoint());
        for (line, status) in
            [("run --layout redis-py --path k -- true", 0), ("who --layout redis-py --path k", 1)]
        {
            let printed = check(url, line, status).await;
            assert_eq!(printed.matches("separates nothing").count(), warnings, "{url} {line}: {printed}");
            assert!(!printed.contains("namespace"), "{printed}");
        }
    }
}
