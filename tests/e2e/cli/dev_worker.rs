//! `standfast dev -- COMMAND`: restarts, crashes and shutdown of the user's worker.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use standfast_tests::binary::{self, ChildProcess};
use standfast_tests::length::is_long;
use standfast_tests::processes::{output_text, python_with_pika};
use standfast_tests::wait;
use tempfile::TempDir;

/// A worker with a child process. Appends both IDs to `starts`.
const WITH_CHILD: &str = "sleep 600 & echo $$ $! >> starts; wait";

struct Project {
    dev: ChildProcess,
    directory: TempDir,
}

impl Project {
    fn with_script(options: &[&str], script: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("prompts")).unwrap();
        let mut command = dev(directory.path());
        command.args(options).args(["--", "sh", "-c", script]);
        Self::start(directory, command)
    }

    fn start(directory: TempDir, command: Command) -> Self {
        Self { dev: ChildProcess::start(command, &directory.path().join("log")), directory }
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap_or_default()
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    async fn logged(&self, text: &str) {
        let found = async || Some(self.read("log")).filter(|log| !log.contains(text));
        wait::until_ok(text, async || found().await.map_or(Ok(()), Err)).await;
    }

    /// Waits for a start, counted from 1, and returns the IDs of its processes.
    async fn started(&self, number: usize) -> Vec<String> {
        wait::until_ok("the worker to start", async || {
            let starts = self.read("starts");
            let line = starts.lines().nth(number - 1).ok_or_else(|| self.read("log"))?;
            Ok::<_, String>(line.split(' ').map(str::to_owned).collect())
        })
        .await
    }
}

fn dev(directory: &Path) -> Command {
    let mut command = binary::command(directory);
    command.args(["dev", "--listen", "127.0.0.1:0"]);
    command
}

fn signal(name: &str, pid: impl ToString) {
    assert!(Command::new("kill").args(["-s", name, &pid.to_string()]).status().unwrap().success());
}

fn is_running(pid: &String) -> bool {
    if cfg!(target_os = "linux") {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
        return stat.is_ok_and(|stat| !stat.contains(") Z "));
    }
    let state = Command::new("ps").args(["-o", "stat=", "-p", pid]).output().unwrap().stdout;
    state.trim_ascii().first().is_some_and(|state| *state != b'Z')
}

async fn all_exit(pids: &[String]) {
    wait::until("the processes to exit", async || (!pids.iter().any(is_running)).then_some(()))
        .await;
}

#[tokio::test]
async fn a_python_worker_connects_despite_inherited_settings_and_runs_edited_code() {
    let directory = tempfile::tempdir().unwrap();
    assert!(binary::run(directory.path(), &["init", "--python"]).status.success());
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let other_url = format!("http://{}", other.local_addr().unwrap());
    let mut command = dev(directory.path());
    command.args(["--data", "state", "--"]).arg(python_with_pika().get_program()).arg("app.py");
    command.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../shared/sdks/python/src"));
    command.env("STANDFAST_URL", &other_url).env("http_proxy", &other_url);
    command.env("STANDFAST_TOKEN", "other");
    let mut project = Project::start(directory, command);
    project.logged("completed: Order 17 has shipped.").await;
    project.write("app.py", &project.read("app.py").replace("has shipped", "has arrived"));
    project.logged("completed: Order 17 has arrived.").await;
    assert_eq!(project.dev.terminate(), Some(0));
    let log = project.read("log");
    assert!(log.matches("restarting").count() == 1 && !log.contains("Traceback"), "{log}");
}

#[tokio::test]
async fn only_watched_files_restart_the_worker() {
    let project = Project::with_script(&["--watch", "prompts", "--ignore", "out"], WITH_CHILD);
    let first = project.started(1).await;
    // A restart names the first changed path, and these sort before `src`.
    for name in [".standfast/a.py", ".venv/a.py", "node_modules/a.js", "out/a.py", "a.json"] {
        project.write(name, "1");
    }
    let edits = [("src/new/tool.py", "1"), ("src/new/tool.py", "2"), ("prompts/system.md", "1")];
    for (number, (name, text)) in edits.into_iter().enumerate() {
        project.write(name, text);
        project.started(number + 2).await;
    }
    all_exit(&first).await;
    let log = project.read("log");
    let causes = log.lines().filter_map(|it| it.strip_suffix(" changed; restarting the worker"));
    assert_eq!(causes.collect::<Vec<_>>(), edits.map(|(name, _)| name));
}

#[tokio::test]
async fn a_crashed_worker_restarts_and_its_children_are_stopped() {
    let project = Project::with_script(&["--no-watch"], WITH_CHILD);
    let first = project.started(1).await;
    signal("KILL", &first[0]);
    project.started(2).await;
    project.logged("the worker exited (signal: 9 (SIGKILL)); restarting in 1 s").await;
    all_exit(&first).await;
}

#[tokio::test]
async fn a_finished_command_runs_again_after_an_edit() {
    let project = Project::with_script(&[], "cat; echo $$ >> starts");
    project.logged("waiting for a file to change").await;
    project.write("app.py", "1");
    project.started(2).await;
}

#[tokio::test]
async fn no_process_outlives_the_server() {
    for (name, code) in [("INT", Some(0)), ("TERM", Some(0)), ("KILL", None)] {
        let mut project = Project::with_script(&[], WITH_CHILD);
        let processes = project.started(1).await;
        signal(name, project.dev.0.id());
        assert_eq!(project.dev.0.wait().unwrap().code(), code, "{name}");
        all_exit(&processes).await;
    }
}

#[tokio::test]
async fn a_second_interrupt_kills_a_worker_that_ignores_signals() {
    let mut project = Project::with_script(&[], &format!("trap '' TERM; {WITH_CHILD}"));
    let processes = project.started(1).await;
    let status = wait::until("a forced exit", async || {
        signal("INT", project.dev.0.id());
        project.dev.0.try_wait().unwrap()
    });
    assert_eq!(status.await.code(), Some(130));
    all_exit(&processes).await;
}

#[tokio::test]
async fn a_worker_behind_a_wrapper_can_use_the_server_while_it_shuts_down() {
    let list = format!("{} list && echo done > drained; exit", binary::binary_path().display());
    let worker = format!("trap \"{list}\" TERM; {WITH_CHILD}");
    let mut project = Project::with_script(&[], &format!("sh -c '{worker}'; true"));
    project.started(1).await;
    assert_eq!(project.dev.terminate(), Some(0));
    assert_eq!(project.read("drained"), "done\n", "{}", project.read("log"));
}

#[tokio::test]
async fn the_cleanup_of_an_exec_step_leaves_the_worker_running() {
    let project = Project::with_script(&[], WITH_CHILD);
    let processes = project.started(1).await;
    project.write("plan.yaml", "{kind: k, steps: [{id: a, uses: exec, with: {command: [echo]}}]}");
    let output = binary::run(project.directory.path(), &["submit", "plan.yaml", "--wait"]);
    assert!(output.status.success(), "{}", output_text(&output));
    assert!(processes.iter().all(is_running), "{}", project.read("log"));
}

#[tokio::test]
async fn a_worker_that_writes_source_files_stops_restarting() {
    let project = Project::with_script(&[], &format!("echo $$ > generated.py; {WITH_CHILD}"));
    project.logged("generated.py keeps changing").await;
    if is_long() {
        project.logged("not restarting for generated.py").await;
        let starts = project.read("starts");
        wait::elapse(Duration::from_secs(10)).await;
        assert_eq!(project.read("starts"), starts);
    }
}

#[test]
fn invalid_worker_options_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    for (arguments, code, message) in [
        ("-- ./missing", 1, "failed to run `./missing`"),
        ("--watch missing -- true", 64, "--watch missing"),
        ("--no-watch", 64, "COMMAND"),
    ] {
        let output = dev(directory.path()).args(arguments.split(' ')).output().unwrap();
        let text = output_text(&output);
        assert!(output.status.code() == Some(code) && text.contains(message), "{text}");
    }
    assert!(!directory.path().join(".standfast/endpoint").exists());
}
