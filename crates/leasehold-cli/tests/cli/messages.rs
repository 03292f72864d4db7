//! Error messages: each one states the cause once and suggests a fix.

use leasehold_fixtures::servers::{RedisServer, ServerOptions};

use crate::fixture::{output, text};

#[tokio::test(flavor = "multi_thread")]
async fn errors_give_the_cause_and_fix_on_one_line() {
    let server = RedisServer::start(ServerOptions::default()).await;
    for (name, permissions) in [("reader", "+@read"), ("app", "+@all")] {
        let user = [
            "ACL",
            "SETUSER",
            name,
            "on",
            ">pw",
            "~{team}*",
            "&*",
            "+@connection",
            "+time",
            "+info",
            permissions,
        ];
        server.command(&user).await;
    }

    let at = server.endpoint();
    let redis = &format!("redis://{at}");
    let run = |url: &str| (url.to_owned(), vec!["run", "x", "--no-wait", "--", "true"]);
    let call = |arguments: &[&'static str]| (redis.clone(), arguments.to_vec());

    for ((url, arguments), status, cause, remedy) in [
        (run(""), 64, "no service was specified", "LEASEHOLD_URL"),
        (run("host:1"), 64, "has no scheme", "etcd://"),
        (run("etcd:/host:1"), 64, "://", "etcd://"),
        (run("etcd://host:99999"), 64, "host number 1", "65535"),
        (run("etcd://host?tls_ca=x"), 64, "tls_ca", "etcds://"),
        (run("zookeeper://no-such-host.invalid"), 69, "lookup", "DNS"),
        (run(&format!("rediss://{at}")), 69, "TLS", "redis://"),
        (run(&format!("etcd://{at}")), 69, "etcd at", "which program is listening"),
        (run("mysql://host"), 64, "mysql", "etcd://"),
        (run(""), 64, "no service was specified", "sqlite:///"),
        (run("memory://"), 64, "one process", "etcd://"),
        (run("etcd://"), 64, "no host", "etcd://host:2379"),
        (run("etcd://127.0.0.1:1"), 69, "etcd at 127.0.0.1:1", "refused"),
        (run("zookeeper://127.0.0.1:1"), 69, "127.0.0.1:1", "refused"),
        (run("redis://127.0.0.1:1"), 69, "Redis at 127.0.0.1:1", "refused"),
        (run(&format!("{redis}?tll=5s")), 64, "tll", "redis://"),
        (run(&format!("{redis}?ttl=5")), 64, "ttl", "15s"),
        (run(&format!("{redis}/4000")), 64, "DB index", &at),
        (run(&format!("redis://app:wrong@{at}")), 77, "WRONGPASS", &at),
        (run(&format!("redis://reader:pw@{at}/team")), 77, "NOPERM", "+@scripting"),
        (run(&format!("redis://app:pw@{at}/other")), 77, "NOPERM", "~{other}:*"),
        (run(&format!("redis+cluster://{at}")), 64, "not a cluster node", &at),
        (run(&format!("redis+sentinel://{at}/main")), 64, "not a sentinel", "26379"),
        (call(&["run"]), 64, "<NAME>", "leasehold run --help"),
        (call(&["run", "x", "echo", "hi"]), 64, "--", "leasehold run NAME -- echo"),
        (call(&["run", "x", "--wait", "5", "--", "true"]), 64, "'5'", "15s"),
        (call(&["run", "x", "--permits", "3/1", "--", "true"]), 64, "3/1", "1/3"),
        (call(&["run", "x", "--ttl", "1ms", "--", "true"]), 64, "1ms", "100ms"),
        (
            call(&["run", "x", "--", "leasehold-no-such-program"]),
            127,
            "leasehold-no-such-program",
            "No such file",
        ),
        (call(&["run", "x", "--", "echo hi"]), 127, "echo hi", "sh -c 'echo hi'"),
        (call(&["run", "x", "--", "/R&D files/job"]), 127, "job: No such file", "if this is a command line"),
        (call(&["run", "x", "--", "src"]), 127, "src", "No such file"),
        (call(&["run", "x", "--wait", "1h", "30m", "--", "true"]), 64, "30m", "quote values"),
        (call(&["run", "x", "--", "echo a && echo b"]), 127, "a shell", "sh -c 'echo a && echo b'"),
        (call(&["run", "x", "--", "cd '/tmp' && ls"]), 127, "a shell", r"sh -c 'cd '\''/tmp'\'' && ls'"),
        (call(&["run", "x", "--", "/no such/program"]), 127, "/no such/program", "No such file"),
        (
            call(&["run", "x", "--", "/no such & such/program"]),
            127,
            "cannot run /no such",
            "program: No such file",
        ),
        (call(&["run", "x", "--", "A=/no b > /dev/null"]), 127, "a shell", "sh -c 'A=/no b > /dev/null'"),
        (call(&["run", "x", "--", "/tmp"]), 126, "/tmp", "a directory"),
        (call(&["run", "x", "y", "--", "true"]), 64, "\"y\"", "one NAME"),
        (call(&["run", "x", "--", "Cargo.toml"]), 127, "command not found", "./Cargo.toml"),
        (call(&["--url", "run", "x", "--", "true"]), 64, "--url is missing its value", "empty"),
        (run("localhost"), 64, "must be a URL", "LEASEHOLD_URL"),
        (call(&["run", "x", "--try", "--", "true"]), 64, "--try", "--no-wait"),
        (call(&["run", "", "--", "true"]), 64, "name", "one character"),
        (call(&["rnu"]), 64, "'rnu'", "leasehold --help"),
        (call(&["force-release", "x"]), 64, "without a terminal", "--yes"),
        (call(&["ask", "x", "--recipe", "lock"]), 64, "'lock'", "mutex"),
        (call(&["elect", "x"]), 64, "--value", "leasehold elect --help"),
    ] {
        let ended = output(&url, &arguments).await;
        let message = text(&ended.stderr);
        let label = format!("{url} {arguments:?}: {message}");

        assert_eq!(ended.status.code(), Some(status), "{label}");
        assert!(
            message.contains(cause) && message.contains(remedy) && message.lines().count() == 1,
            "{label}"
        );
        for foreign in ["try_lock", "connect on", "::", "Error", "source:", "code:"] {
            assert!(!message.contains(foreign), "{foreign}: {label}");
        }
    }
}
