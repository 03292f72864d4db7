//! Starts each service, stores the records in it, and exports its data.

use std::fs;
use std::process::Command;

use leasehold_etcd::EtcdScheme;
use leasehold_fixtures::servers::{
    ClockOffset, EtcdServer, KubernetesServer, PostgresServer, RedisServer, ServerOptions, WallClock,
    ZooKeeperServer,
};
use leasehold_kubernetes::KubernetesScheme;
use leasehold_postgres::PostgresScheme;
use leasehold_redis::RedisScheme;
use leasehold_sqlite::SqliteScheme;
use leasehold_stored_data::backend_at;
use leasehold_stored_data::contents::{DAY, MUTEX, SHARED_FENCE};
use leasehold_zookeeper::ZooKeeperScheme;
use serde_json::Value;

use crate::records;

/// The file that a sample consists of.
pub(crate) struct SampleFile {
    pub(crate) name: String,
    pub(crate) bytes: Vec<u8>,
}

/// Runs a program and returns its output.
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) async fn etcd() -> SampleFile {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let token = records::write(&backend_at(EtcdScheme, &format!("etcd://{}", server.endpoint()))).await;

    let etcdctl = |arguments: &[&str]| {
        let mut command = Command::new("etcdctl");
        run(command.current_dir(server.dir()).args(["--endpoints", &server.endpoint()]).args(arguments))
    };
    // Dropping the history keeps the snapshot small.
    etcdctl(&["compact", "--physical", &token.order().to_string()]);
    etcdctl(&["defrag"]);
    etcdctl(&["snapshot", "save", "snapshot.db"]);

    SampleFile { name: "snapshot.db".into(), bytes: fs::read(server.dir().join("snapshot.db")).unwrap() }
}

pub(crate) async fn zookeeper() -> SampleFile {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    records::write(&backend_at(ZooKeeperScheme, &format!("zookeeper://{}", server.endpoint()))).await;

    // The server takes a snapshot when it starts, and names it after the last transaction.
    server.restart().await;
    let data = server.dir().join("data/version-2");
    let names = data.read_dir().unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let zxid = |name: &String| u64::from_str_radix(name.strip_prefix("snapshot.")?, 16).ok();
    let name = names.max_by_key(zxid).unwrap();

    SampleFile { bytes: fs::read(data.join(&name)).unwrap(), name }
}

pub(crate) async fn redis() -> SampleFile {
    // Tokens never fall behind the server's clock. With a clock in the next century, a later token
    // can only be higher if the stored sequence number is read.
    let clock = WallClock::start();
    clock.set(ClockOffset::Forward(100 * 365 * DAY));
    let server = RedisServer::start(ServerOptions::default().wall_clock(&clock)).await;
    records::write(&backend_at(RedisScheme, &format!("redis://{}", server.endpoint()))).await;

    server.command(&["SAVE"]).await;
    SampleFile { name: "dump.rdb".into(), bytes: fs::read(server.dir().join("data/dump.rdb")).unwrap() }
}

pub(crate) async fn postgres() -> SampleFile {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let token = records::write(&backend_at(PostgresScheme, &server.url("unused"))).await;

    let database = format!("postgres://leasehold@{}/postgres", server.endpoint());
    let fenced_table = format!(
        "CREATE TABLE public.reports (body text);
         CREATE TRIGGER fenced BEFORE INSERT ON public.reports
             FOR EACH STATEMENT EXECUTE FUNCTION leasehold.require_fence('{MUTEX}');
         SELECT leasehold.fence('{MUTEX}', '{token}');
         INSERT INTO public.reports VALUES ('first');
         SELECT leasehold.fence('{SHARED_FENCE}', '{token}', shared => true);"
    );
    run(Command::new("psql").args(["--no-psqlrc", "--command", &fenced_table, &database]));

    // Without COPY and psql's own commands, any client can load the dump.
    let dump = run(Command::new("pg_dump").args(["--inserts", "--no-owner", &database]));
    let statements: String = dump.split_inclusive('\n').filter(|line| !line.starts_with('\\')).collect();
    SampleFile { name: "dump.sql".into(), bytes: statements.into() }
}

pub(crate) async fn sqlite() -> SampleFile {
    let dir = tempfile::tempdir().unwrap();
    let database = dir.path().join("locks.db");
    records::write(&backend_at(SqliteScheme, &format!("sqlite://{}", database.display()))).await;

    // Unlike a copy of the file, this includes the log and leaves out deleted rows.
    let copy = dir.path().join("copy.db");
    let connection = rusqlite::Connection::open(database).unwrap();
    connection.execute("VACUUM INTO ?1", [copy.to_str()]).unwrap();

    SampleFile { name: "locks.db".into(), bytes: fs::read(copy).unwrap() }
}

pub(crate) async fn kubernetes() -> SampleFile {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let server = KubernetesServer::over(&etcd).await;
    server.create_namespace("locks").await;
    let url = KubernetesServer::url("locks", &server.kubeconfig("app"));
    records::write(&backend_at(KubernetesScheme, &url)).await;

    let list = server.send("GET", &KubernetesServer::leases_path("locks"), Value::Null).await;
    let lines: String = list["items"].as_array().unwrap().iter().map(|lease| format!("{lease}\n")).collect();
    SampleFile { name: "leases.jsonl".into(), bytes: lines.into() }
}
