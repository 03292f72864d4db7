//! Extreme or ambiguous durations, and manually edited values.

use leasehold_fixtures::servers::{EtcdServer, RedisServer, ServerOptions, ZooKeeperServer};

use crate::fixture::{json_output, output, spawn_holder, status, text};

/// The last duration overflows while it is parsed.
const DURATIONS: [&str; 5] =
    ["0s", "1ns", "9223372036854775807s", "18446744073709551615s", "18446744073709551615s1000ms"];

async fn assert_no_panic(url: &str, arguments: &[&str]) {
    let ended = output(url, arguments).await;
    let said = text(&ended.stderr);
    assert!(ended.status.code().is_some() && !said.contains("panicked"), "{url} {arguments:?}: {said}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn extreme_durations_do_not_panic() {
    let server = RedisServer::start(ServerOptions::default()).await;
    for (round, time) in DURATIONS.into_iter().enumerate() {
        let url = &format!("redis://{}/round{round}", server.endpoint());
        for option in ["--ttl", "--wait", "--max-hold", "--grace"] {
            assert_no_panic(url, &["run", &option[2..], option, time, "--", "true"]).await;
            assert_no_panic(url, &["once", &option[2..], option, time, "--", "true"]).await;
        }
        assert_no_panic(url, &["once", "job", "--occurrence", "a", "--retention", time, "--", "true"]).await;
        assert_no_panic(url, &["force-release", "free", "--yes", "--grace", time]).await;
        assert_no_panic(url, &["doctor", "--ttl", time]).await;
        for option in ["ttl", "connect_timeout", "request_timeout"] {
            assert_no_panic(&format!("{url}?{option}={time}"), &["run", option, "--no-wait", "--", "true"])
                .await;
            assert_no_panic(&format!("{url}?{option}={time}"), &["doctor"]).await;
        }
    }
}

#[tokio::test]
async fn ambiguous_duration_unit_is_rejected_with_suggestions() {
    let assert_refused = async |url: &str, arguments: &[&str]| {
        let ended = output(url, arguments).await;
        let said = text(&ended.stderr);
        assert_eq!((ended.status.code(), said.lines().count()), (Some(64), 1), "{arguments:?}: {said}");
        assert!(said.contains(r#""1h5m" for minutes or "1h5months""#), "{url} {arguments:?}: {said}");
    };

    let url = "zookeeper://127.0.0.1:1";
    for subcommand in ["run", "once", "elect", "force-release", "doctor"] {
        let help = text(&output(url, &[subcommand, "--help"]).await.stdout);
        let options: Vec<_> = help.lines().filter_map(|line| line.trim().strip_suffix(" <TIME>")).collect();
        assert!(!options.is_empty(), "{help}");
        for option in options {
            assert_refused(url, &[subcommand, option, "1h5M"]).await;
        }
    }

    for option in ["ttl", "connect_timeout", "request_timeout", "tick"] {
        assert_refused(&format!("{url}?{option}=1h5M"), &["ls"]).await;
    }

    let single_key = ["who", "--layout", "redis-py", "--path", "key"];
    assert_refused("redis://127.0.0.1:1?ttl=1h5M", &single_key).await;
}

#[tokio::test]
async fn period_in_months_or_years_is_rejected_with_a_pointer_to_schedules() {
    let preview = async |period: &str| output("", &["cron", "--every", period, "--next", "1"]).await;

    let months = ["1month", "3 months", "1.5months", "1mo", "1Month", "1month 2d", "@monthly", "5M", "1h5M"];
    let years = ["1y", "2years", "1yr", "2yrs", "1Y", "1d1y", "1y5M"];
    for period in months.into_iter().chain(years) {
        let ended = preview(period).await;
        let said = text(&ended.stderr);
        assert_eq!(ended.status.code(), Some(64), "{period}: {said}");
        assert!(said.contains("--schedule @monthly, @yearly") && !said.contains("5months\""), "{said}");
    }

    assert!(text(&preview("5M").await.stderr).contains(r#""5m" for minutes"#));
    for period in ["500ms", "5m", "5mins", "1day", "30days", "365d", "2weeks"] {
        assert!(preview(period).await.status.success(), "{period}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_shortened_ttl_causes_a_warning() {
    let warnings = async |url: &str, arguments: &[&str]| {
        let ended = output(url, &[arguments, &["--", "true"]].concat()).await;
        assert!(ended.status.success(), "{ended:?}");
        text(&ended.stderr)
    };
    let zookeeper = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = &format!("zookeeper://{}?tick=500ms&ttl=5m", zookeeper.endpoint());
    for arguments in [&["run", "a", "--quiet"][..], &["once", "a"], &["elect", "a", "--value", "v"]] {
        let said = warnings(url, arguments).await;
        assert!(said.contains("1m instead of the requested 5m; raise maxSessionTimeout"), "{said}");
        assert_eq!(said.lines().count(), 1, "{said}");
    }
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let redis = RedisServer::start(ServerOptions::default()).await;
    for url in [url, &format!("etcd://{}", etcd.endpoint()), &format!("redis://{}", redis.endpoint())] {
        assert_eq!(warnings(url, &["run", "a", "--ttl", "9s 500ms 500us"]).await, "", "{url}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_timestamps_are_clamped_to_the_year_9999() {
    const END: &str = "9999-12-31T23:59:59Z";
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/edited", server.endpoint());
    let edit = async |key: &str, name: &str| {
        let script = "local all = redis.call('HGETALL', KEYS[1])
            for at = 1, #all, 2 do
                local edited = string.gsub(all[at + 1], ARGV[1] .. '%d+', ARGV[1] .. ARGV[2])
                redis.call('HSET', KEYS[1], all[at], edited)
            end";
        server.command(&["EVAL", script, "1", key, name, &u64::MAX.to_string()]).await;
    };

    assert_eq!(status(url, &["once", "job", "--", "true"]).await, Some(0));
    edit(&server.keys("*:register:*job*").await[0], "at=").await;
    let again = output(url, &["once", "job", "--", "false"]).await;
    assert!(again.status.success() && text(&again.stderr).contains(END), "{again:?}");

    assert_eq!(json_output(url, &["history", "job", "--json"]).await["completed_at"], END);

    let _holder = spawn_holder(url, "held", &[]).await;
    edit("{edited}:entries", "&since=").await;
    assert_eq!(json_output(url, &["who", "held", "--json"]).await["queue"][0]["since"], END);
    for arguments in [&["who", "held"][..], &["ls"], &["ls", "--json"]] {
        assert_eq!(status(url, arguments).await, Some(0), "{arguments:?}");
    }
    assert_eq!(status(url, &["force-release", "held", "--yes"]).await, Some(0));
}
