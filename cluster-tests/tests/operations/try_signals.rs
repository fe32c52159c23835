//! `warren try` passes each signal to the command and its children once, and its broker outlasts them.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::TempDir;
use warren_cluster_tests::{clients_directory, python_binary, wait_for, warren_binary};

use super::try_command::has_ended;

const TIMEOUT: Duration = Duration::from_secs(120);
/// A program that writes down its signals, and needs the broker after the first that is not SIGQUIT.
const WORKER: &str = r#""$PYTHON" "$WORKER" notes"#;

/// A shell script in a directory and a process group of its own.
struct Run {
    process: Child,
    directory: TempDir,
}

impl Run {
    fn start(script: &str) -> Run {
        Run::start_with(Command::new("sh"), script)
    }

    /// What is [typed](Run::press) goes to the script's terminal.
    fn in_terminal(script: &str) -> Run {
        let mut command = Command::new(python_binary());
        command.args(["-c", "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))", "sh"]);
        Run::start_with(command, script)
    }

    fn start_with(mut shell: Command, script: &str) -> Run {
        let directory = tempfile::tempdir().unwrap();
        shell.arg("-c").arg(format!("ulimit -c 0; echo $$ > pid; {script}"));
        shell.env("WARREN", warren_binary()).env("PYTHON", python_binary()).env("TMPDIR", directory.path());
        shell.env("WORKER", clients_directory().join("python/drilled/tidies_up.py"));
        shell.current_dir(directory.path()).stdin(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        Run { process: shell.spawn().unwrap(), directory }
    }

    fn read(&self, file: &str) -> String {
        let text = fs::read_to_string(self.directory.path().join(file)).unwrap_or_default();
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn await_note(&self, note: &str) {
        wait_for(note, TIMEOUT, || self.read("notes").contains(note).then_some(()));
    }

    /// The script's process, which is `warren try` after an `exec`.
    fn pid(&self) -> Pid {
        Pid::from_raw(self.read("pid").parse().unwrap()).unwrap()
    }

    fn press(&mut self, key: u8) {
        self.process.stdin.as_mut().unwrap().write_all(&[key]).unwrap();
    }

    fn status(&mut self) -> Option<i32> {
        wait_for("the run to end", TIMEOUT, || self.process.try_wait().unwrap()).code()
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

const CTRL_C: u8 = 0x03;
const CTRL_BACKSLASH: u8 = 0x1c;

/// A run whose worker is the child of a shell, which a signal ends at once.
fn behind_a_shell() -> String {
    format!(r#"exec "$WARREN" try -- sh -c '{WORKER}; echo finished'"#)
}

#[test]
fn a_signal_to_the_group_reaches_the_command_once_and_sigquit_leaves_it_its_broker() {
    let mut run = Run::start(&format!(r#"exec "$WARREN" try -- {WORKER}"#));
    run.await_note("ready");
    kill_process_group(run.pid(), Signal::QUIT).unwrap();
    run.await_note("SIGQUIT");
    kill_process_group(run.pid(), Signal::INT).unwrap();
    assert_eq!((run.status(), run.read("notes").as_str()), (Some(0), "ready SIGQUIT SIGINT done"));
}

#[test]
fn the_broker_outlasts_the_child_of_a_shell_that_a_signal_has_ended() {
    let mut run = Run::start(&behind_a_shell());
    run.await_note("ready");
    kill_process(run.pid(), Signal::HUP).unwrap();
    assert_eq!((run.status(), run.read("notes").as_str()), (Some(129), "ready SIGHUP done"));
}

#[test]
fn in_a_container_a_signal_is_passed_on_although_the_session_and_the_group_began_outside() {
    let mut container = Command::new("unshare");
    container.args(["--pid", "--fork", "--kill-child", "--mount-proc", "sh"]);
    let hang_up = "until grep -qs ready notes; do sleep 0.1; done; kill -HUP $!; wait $!";
    let mut run = Run::start_with(container, &format!(r#""$WARREN" try -- {WORKER} & {hang_up}"#));
    assert_eq!((run.status(), run.read("notes").as_str()), (Some(0), "ready SIGHUP done"));
}

#[test]
fn a_child_that_ignores_the_signal_does_not_outlast_the_run() {
    let script = r#"trap "" TERM; sleep 600 & trap - TERM; echo $! > child; echo ready > notes; wait"#;
    let mut run = Run::start(&format!(r#"exec "$WARREN" try -- sh -c '{script}'"#));
    run.await_note("ready");
    kill_process(run.pid(), Signal::TERM).unwrap();
    assert_eq!(run.status(), Some(143));
    assert!(has_ended(&run.read("child")));
}

#[test]
fn the_keys_of_a_terminal_reach_the_command_once() {
    let mut run = Run::in_terminal(&format!(r#"exec "$WARREN" try -- {WORKER}"#));
    run.await_note("ready");
    run.press(CTRL_BACKSLASH);
    run.await_note("SIGQUIT");
    run.press(CTRL_C);
    assert_eq!((run.status(), run.read("notes").as_str()), (Some(0), "ready SIGQUIT SIGINT done"));
}

#[test]
fn in_a_terminal_a_signal_from_another_process_is_passed_on() {
    let mut run = Run::in_terminal(&behind_a_shell());
    run.await_note("ready");
    kill_process(run.pid(), Signal::INT).unwrap();
    run.status();
    assert_eq!(run.read("notes"), "ready SIGINT done");
}

#[test]
fn a_terminal_that_closes_ends_the_command_of_its_session_leader() {
    let mut run = Run::in_terminal(&behind_a_shell());
    run.await_note("ready");
    run.process.kill().unwrap();
    wait_for("the run to end", TIMEOUT, || has_ended(&run.read("pid")).then_some(()));
    assert_eq!(run.read("notes"), "ready SIGHUP done");
}

#[test]
fn a_fixture_outlasts_ctrl_c_until_its_input_closes() {
    let script = "import json, os, subprocess, sys
with subprocess.Popen([os.environ[\"WARREN\"], \"try\"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as broker:
    os.environ.update(json.loads(broker.stdout.readline()))
    exec(open(os.environ[\"WORKER\"]).read())
sys.exit(broker.returncode)";
    let mut run = Run::in_terminal(&format!(r#"exec "$PYTHON" -c '{script}' notes"#));
    run.await_note("ready");
    run.press(CTRL_C);
    assert_eq!((run.status(), run.read("notes").as_str()), (Some(0), "ready SIGINT done"));
}

#[test]
fn an_interrupted_drill_ends_its_fault_before_it_passes_on_the_signal() {
    let mut run = Run::start(&format!(r#"exec "$WARREN" try --faults freeze --json -- {WORKER} > report"#));
    let mut progress = BufReader::new(run.process.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(progress.any(|line| line.contains("freezing w1")));

    kill_process_group(run.pid(), Signal::INT).unwrap();
    assert_eq!((run.status(), run.read("notes").as_str()), (Some(130), "ready SIGINT done"));
    assert!(run.read("report").contains(r#""result":"not_run""#));
}
