//! Minimal runs that check that every peer is measured, without judging the times.

use std::path::{Path, PathBuf};
use std::process::Command;

const CONTENTIONS: [&str; 2] = ["A mutex, 0 ms", "A mutex, 5 ms"];
const AT_ONCE_NEW: [&str; 2] = ["10% with new names", "100% with new names"];
const NEW_NAMES: &str = "A lock with a new name";
const PERMITS: &str = "4 permits and 9 tasks";
const KILLS: [&str; 2] = ["grant of a waiter", "after a restart"];

/// Returns the directory of the current test.
fn directory() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(std::thread::current().name().unwrap())
}

/// The page of a short run.
struct Page(String);

impl Page {
    /// Runs the benchmark in a fresh directory.
    fn of(service: &str, arguments: &str) -> Self {
        let _ = std::fs::remove_dir_all(directory());
        Self::extended(service, arguments)
    }

    fn extended(service: &str, arguments: &str) -> Self {
        let dir = directory();
        let sizes = "--turns 1 --rounds 20 --seconds 1 --warm 20 --ttl 6 --contenders 3 --locks 20 \
                     --permits 4 --tasks 9 --clients 2 --members 4 --sessions 5 --held 5";
        let run = Command::new(env!("CARGO_BIN_EXE_leasehold-bench"))
            .args(["run", service])
            .args(sizes.split(' ').chain(arguments.split_whitespace()))
            .arg("--results")
            .arg(&dir)
            .output()
            .unwrap();
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
        let page = std::fs::read_to_string(dir.join(format!("{service}.md"))).unwrap();
        assert_eq!(String::from_utf8_lossy(&run.stdout), page);
        Self(page)
    }

    /// Returns the cell of a peer in the first table with `title` in its heading.
    fn cell(&self, title: &str, peer: &str, column: &str) -> &str {
        let find = || {
            let section =
                self.0.split("### ").find(|section| section.lines().next().unwrap().contains(title))?;
            let mut rows =
                section.lines().skip(2).map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
            let column = rows.next()?.iter().position(|head| *head == column)?;
            Some(rows.find(|row| row.contains(&peer))?[column])
        };
        find().unwrap_or_else(|| panic!("{title:?} lacks {column:?} of {peer}: {}", self.0))
    }

    fn number(&self, title: &str, peer: &str, column: &str) -> f64 {
        self.cell(title, peer, column).parse().unwrap()
    }

    fn assert_shows(&self, titles: &[&str], peers: &[&str]) {
        for title in titles {
            for peer in peers {
                self.cell(title, peer, "peer");
            }
        }
    }

    /// Asserts that the default measurements show the floor and the `peers`.
    fn assert_compares(&self, peers: &[&str]) {
        self.assert_shows(&["Uncontended lock"], &["the floor"]);
        self.assert_shows(&[["Uncontended lock", "at once"], CONTENTIONS, KILLS].concat(), peers);
        for peer in peers {
            assert!(self.number(CONTENTIONS[1], peer, "ms worked") >= 5.0, "{}", self.0);
            assert!(self.number(CONTENTIONS[1], peer, "limit/s") <= 1e3 / 6.0, "{}", self.0);
            self.cell(CONTENTIONS[0], peer, "% of limit");
        }
    }

    /// Asserts that the page lists a version after each of the `prefixes`.
    fn assert_versions(&self, prefixes: &[&str]) {
        for prefix in prefixes {
            let version = self.0.split_once(&format!("- {prefix} ")).map(|(_, rest)| rest);
            assert!(version.is_some_and(|rest| rest.starts_with(char::is_numeric)), "{prefix} {}", self.0);
        }
    }
}

#[test]
#[ignore = "needs foreign clients"]
fn redis_benchmark_covers_every_library() {
    let page = Page::of("redis", "");
    let peers = ["leasehold", "leasehold's SingleKeyLock", "rslock", "redis-py"];
    page.assert_compares(&peers);
    page.assert_versions(&["server: Redis", "rslock:", "redis-py:"]);
    for peer in peers {
        assert_eq!(page.number("Uncontended lock", peer, "requests").floor(), 2.0, "{}", page.0);
    }
}

#[test]
#[ignore = "needs foreign clients"]
fn etcd_benchmark_covers_every_library_on_a_three_node_cluster() {
    let page = Page::of(
        "etcd",
        "--setting cluster --measure free,new-names,contention,takeover,at-once,at-once-new",
    );
    page.assert_shows(&AT_ONCE_NEW, &["leasehold", "etcd's lock call", "Go client"]);
    page.assert_shows(&[NEW_NAMES], &["leasehold", "etcd's lock call", "Go client", "the floor"]);
    page.assert_compares(&["leasehold", "etcd's lock call", "Go client"]);
    page.assert_versions(&["server: etcd", "Go client:"]);
    assert!(page.0.contains("## Three members"), "{}", page.0);
}

#[test]
#[ignore = "needs foreign clients"]
fn zookeeper_benchmark_covers_every_library_and_recipe() {
    let page = Page::of(
        "zookeeper",
        "--measure free,new-names,contention,recipes,permits,group,takeover,at-once,at-once-new",
    );
    page.assert_shows(&AT_ONCE_NEW, &["leasehold", "zookeeper-client", "Curator", "kazoo"]);
    page.assert_compares(&["leasehold", "zookeeper-client", "Curator", "kazoo"]);
    page.assert_shows(&[NEW_NAMES], &["leasehold", "zookeeper-client", "Curator", "kazoo"]);
    let recipes =
        ["3 permits", PERMITS, "A read/write lock", "An election", "An idle group", "joins a group"];
    page.assert_shows(&recipes, &["leasehold", "Curator"]);
    page.assert_versions(&["server: ZooKeeper", "Curator:", "kazoo:", "zookeeper-client:"]);
}

#[test]
#[ignore = "needs root, /dev/net/tun and foreign clients"]
fn packet_delay_lowers_the_throughput_limit() {
    for (service, other) in [("etcd", "Go client"), ("zookeeper", "Curator")] {
        let arguments = "--setting packets --round-trip 10 --measure contention,permits --work 40";
        let page = Page::of(service, arguments);
        page.assert_shows(&["9 tasks, 200 ms"], &["leasehold"]);
        for peer in ["leasehold", other] {
            assert!(page.number("A mutex, 40 ms", peer, "limit/s") <= 20.0, "{}", page.0);
        }
    }
}

/// Also checks that a partial run keeps the other results.
#[test]
fn postgres_benchmark_covers_every_library() {
    Page::of("postgres", "");
    let page =
        Page::extended("postgres", "--setting loopback --measure permits,sessions,held --only leasehold");
    page.assert_compares(&["leasehold", "advisory lock"]);
    page.assert_shows(&[PERMITS, "Idle sessions", "Idle locks"], &["leasehold"]);
    // Two requests each. Only the advisory lock writes nothing.
    for (peer, commits) in [("the floor", 2.0), ("leasehold", 2.0), ("advisory lock", 0.0)] {
        let counts =
            ["requests", "commits"].map(|count| page.number("Uncontended lock", peer, count).floor());
        assert_eq!(counts, [2.0, commits], "{}", page.0);
    }
}

#[test]
fn sqlite_benchmark_covers_every_library() {
    let page = Page::of("sqlite", "--measure free,new-names,contention,permits,handoff,takeover");
    page.assert_shows(&["Uncontended lock"], &["the floor"]);
    page.assert_shows(&[NEW_NAMES], &["leasehold", "file lock"]);
    page.assert_shows(&CONTENTIONS, &["leasehold"]);
    assert!(page.number(PERMITS, "leasehold", "limit/s") > 0.0, "{}", page.0);
    page.assert_shows(&[["Uncontended lock", "From a release"], KILLS].concat(), &["leasehold", "file lock"]);
}

#[test]
#[ignore = "needs kube-apiserver and client-go"]
fn kubernetes_benchmark_covers_client_go() {
    let page = Page::of("kubernetes", "--measure contention,handoff,takeover");
    page.assert_shows(&CONTENTIONS, &["leasehold"]);
    page.assert_shows(&[KILLS[0], "From a release"], &["leasehold", "client-go"]);
    page.assert_versions(&["server: Kubernetes", "client-go:"]);
}

#[test]
fn invalid_arguments_are_reported() {
    for arguments in [
        &["run"][..],
        &["run", "consul"],
        &["run", "redis", "--rounds", "0"],
        &["run", "redis", "--contenders", "a"],
        &["run", "redis", "--locks", "0"],
        &["run", "redis", "--permits", "0"],
    ] {
        let run = Command::new(env!("CARGO_BIN_EXE_leasehold-bench")).args(arguments).output().unwrap();
        assert_eq!(run.status.code(), Some(2), "{arguments:?}");
        assert!(!run.stderr.is_empty());
    }
}
