//! The start of a job: its process group, its variables, and machines that lack resources.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::fixture::{BINARY, copy_program, wait_for_exit_code};
use crate::job::{Job, start_redis};

#[tokio::test(flavor = "multi_thread")]
async fn the_command_can_call_setsid() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("");
    for command in ["setsid sh -c 'exit 3'", "perl -MPOSIX -e 'exit(setsid() > 0 ? 3 : 1)'"] {
        let line = format!("$L once a -- {command}");
        assert_eq!(wait_for_exit_code(&mut job.shell(url, &line)).await, Some(3), "{command}");
    }
    let job = Job::new("trap 'exit 4' USR1; echo ready; while :; do sleep 0.02; done");
    let mut run = job.start_with(url, "exec $L run a -- setsid sh job", 1).await;
    job.shell(url, &format!("kill -USR1 {}", run.pid().unwrap())).wait().await;
    assert_eq!(wait_for_exit_code(&mut run).await, Some(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_once_does_not_inherit_the_occurrence_variable() {
    let (_server, url) = &start_redis().await;
    let line = "$L once a --occurrence x -- $L once b -- sh -c 'echo got ${LEASEHOLD_OCCURRENCE-nothing}'";
    let job = Job::new("");
    assert_eq!(job.shell(url, line).expect("got").await, "nothing");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn job_starts_without_procfs_or_via_the_dynamic_loader() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("exit 3");
    for line in [
        "unshare --mount sh -c 'mount -t tmpfs none /proc && $L run a -- sh job'",
        r"$(ldd $L | grep -o '/\S*/ld-\S*') --library-path /none $L run a -- sh job",
    ] {
        assert_eq!(wait_for_exit_code(&mut job.shell(url, line)).await, Some(3), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn descriptor_or_thread_exhaustion_fails_before_the_job_starts() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("");
    copy_program(BINARY, job.path("leasehold"));
    fs::set_permissions(job.path(""), fs::Permissions::from_mode(0o777)).unwrap();

    for resource in ["nofile", "nproc"] {
        let least = if resource == "nofile" { 4 } else { 1 };
        for limit in least.. {
            // The limit on threads applies to all processes of a user.
            let user = 100_000 + std::process::id() % 10_000 * 100 + limit;
            let line = format!(
                "setpriv --reuid={user} --regid={user} --clear-groups prlimit --{resource}={limit} \
                 ./leasehold run {resource}{limit} --wait 1s -- touch {resource}"
            );

            let code = wait_for_exit_code(&mut job.shell(url, &line)).await;
            if job.path(resource).exists() {
                assert_eq!(code, Some(0), "{line}");
                break;
            }
            assert!(matches!(code, Some(69..=71 | 75)) && limit < 99, "{line}: {code:?}");
        }
    }
}
