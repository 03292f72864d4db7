//! Help, manual page and completions: completeness, valid syntax and a width of 80 columns.

use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

use crate::fixture::{TEST_TIMEOUT, output, text};

const SUBCOMMANDS: [&str; 23] = [
    "run",
    "cron",
    "schedule",
    "once",
    "history",
    "forget",
    "elect",
    "leader",
    "ls",
    "get",
    "set",
    "delete",
    "export",
    "import",
    "who",
    "why",
    "ask",
    "force-release",
    "watch",
    "doctor",
    "schema",
    "completions",
    "man",
];

async fn stdout_of(arguments: &[&str]) -> String {
    let printed = output("", arguments).await;
    assert_eq!(printed.status.code(), Some(0), "{arguments:?}: {}", text(&printed.stderr));
    text(&printed.stdout)
}

fn assert_fits_80_columns(what: &str, text: &str) {
    for line in text.lines() {
        assert!(line.chars().count() <= 80, "{what}: {line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_subcommand_has_help_that_fits_80_columns() {
    for option in ["-h", "--help"] {
        let help = stdout_of(&[option]).await;
        assert!(help.contains("Exit status"), "{help}");
        assert_fits_80_columns(option, &help);
        for subcommand in SUBCOMMANDS {
            assert!(help.contains(&format!("\n  {subcommand} ")), "{subcommand}");
            let own = stdout_of(&[subcommand, option]).await;
            assert!(own.contains(&format!("Usage: leasehold {subcommand}")), "{own}");
            assert_fits_80_columns(&format!("{subcommand} {option}"), &own);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_manual_page_renders_without_warnings_in_80_columns() {
    let page = stdout_of(&["man"]).await;
    let mut groff = Command::new("groff");
    groff.args(["-man", "-Kutf8", "-Tutf8", "-ww", "-rLL=80n", "-P-cbou"]).kill_on_drop(true);
    groff.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut groff = groff.spawn().expect("Debian package groff-base, as ci/install.sh installs it");

    let mut input = groff.stdin.take().unwrap();
    let (_, set) = tokio::join!(
        async move { input.write_all(page.as_bytes()).await.unwrap() },
        timeout(TEST_TIMEOUT, groff.wait_with_output())
    );

    let set = set.expect("the process exits").unwrap();
    assert_eq!(text(&set.stderr), "");
    let shown = text(&set.stdout);
    assert_fits_80_columns("the page", &shown);
    for word in ["EXIT STATUS", "LEASEHOLD_TOKEN", "ENVIRONMENT", "EXAMPLES"] {
        assert!(shown.contains(word), "{word}: {shown}");
    }
    for subcommand in SUBCOMMANDS {
        assert!(shown.contains(&format!("\nLEASEHOLD {}\n", subcommand.to_uppercase())), "{subcommand}");
    }
}

/// cron fires by local time. With the date in UTC, these firings would share an occurrence, and
/// `once` would skip the second.
#[tokio::test(flavor = "multi_thread")]
async fn documented_occurrence_ids_stay_distinct_when_dst_begins() {
    let manual = stdout_of(&["man"]).await.replace("\\-", "-");
    for page in
        [include_str!("../../../leasehold/src/guide/cli.md"), include_str!("../../README.md"), &manual]
    {
        let calls: Vec<_> =
            page.split("--occurrence \"$(").skip(1).map(|rest| rest.split(')').next().unwrap()).collect();
        assert!(!calls.is_empty());

        for call in calls {
            let script =
                format!("for day in 28 29; do {call} -d \"TZ=\\\"$TZ\\\" 2027-03-$day 02:00\"; done");
            let printed =
                Command::new("sh").args(["-c", &script]).env("TZ", "Europe/Helsinki").output().await;
            assert_eq!(text(&printed.unwrap().stdout), "2027-03-28\n2027-03-29\n", "{call}");
        }
    }
}

/// Only the Bash script is executed, because the remaining shells may not be installed.
#[tokio::test(flavor = "multi_thread")]
async fn completions_cover_all_subcommands_and_work_in_bash() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = stdout_of(&["completions", shell]).await;
        for subcommand in SUBCOMMANDS {
            assert!(script.contains(subcommand), "{shell}: {subcommand}");
        }
        for hidden in ["__leash", "__launch"] {
            assert!(!script.contains(hidden), "{shell}: internal arguments are not completed");
        }
    }

    let script = stdout_of(&["completions", "bash"]).await;
    let ask = r#"
        set -eu
        COMP_WORDS=(leasehold fo) COMP_CWORD=1
        _leasehold leasehold fo leasehold
        printf '%s\n' "${COMPREPLY[@]}"
        COMP_WORDS=(leasehold run a --on-lost '') COMP_CWORD=4
        _leasehold leasehold '' --on-lost
        printf '%s\n' "${COMPREPLY[@]}""#;

    let mut bash = Command::new("bash");
    bash.args(["-c", &format!("{script}\n{ask}")]).stdin(Stdio::null()).kill_on_drop(true);
    let message = timeout(TEST_TIMEOUT, bash.output()).await.expect("the process exits").unwrap();
    assert_eq!(
        text(&message.stdout),
        "forget\nforce-release\nterm\nkill\nwarn\n",
        "{}",
        text(&message.stderr)
    );
}
