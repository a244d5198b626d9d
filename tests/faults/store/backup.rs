//! Backs up and restores Redis with the commands from `docs/guides/operations.md`.

use std::path::Path;
use std::process::Command;

use standfast_tests::processes::{ServiceInstallation, output_text};

const PAGE: &str = include_str!("../../../docs/guides/operations.md");

/// Gives the blocks of commands under a heading.
fn documented(heading: &str) -> Vec<&'static str> {
    let after = PAGE.split_once(&format!("\n## {heading}\n")).expect("the page has the heading").1;
    let section = after.split("\n## ").next().unwrap_or(after);
    section.split("```\n").skip(1).step_by(2).collect()
}

/// Where the commands find on this machine what they name.
struct Machine<'a> {
    own: &'a ServiceInstallation,
    configuration: &'a Path,
}

impl Machine<'_> {
    fn run(&self, commands: &str) {
        let client = format!("redis-cli -p {}", self.own.redis.port);
        let at = |path: &Path| path.display().to_string();
        let places = [
            ("redis-cli", client.clone()),
            ("/etc/redis/redis.conf", at(self.configuration)),
            ("/var/lib/redis", at(self.own.redis.path())),
            ("/var/lib/standfast", at(self.own.path())),
            ("/backup", at(&self.own.path().join("backup"))),
        ];
        let mut script = commands.to_owned();
        for (written, here) in places {
            script = script.replace(written, &here);
        }
        let output = Command::new("timeout").args(["60", "sh", "-euc", &script]).output().unwrap();
        if !output.status.success() {
            let end = format!("{client} SHUTDOWN NOSAVE");
            let _ = Command::new("sh").args(["-c", &end]).output();
            panic!("{script}\n{}", output_text(&output));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_documented_commands_restore_a_backup() {
    let mut own = ServiceInstallation::start("30s").await; // with a token of `user:operator`
    for folder in ["blobs", "backup"] {
        std::fs::create_dir_all(own.path().join(folder)).unwrap();
    }
    let configuration = own.path().join("redis.conf");
    let (port, folder) = (own.redis.port, own.redis.path().display());
    let settings = format!("port {port}\nbind 127.0.0.1\ndir {folder}\nappendonly yes\n");
    std::fs::write(&configuration, settings).unwrap();
    let blocks = documented("Backup and restore");
    let [copy, restore] = blocks[..] else { panic!("expected two blocks: {blocks:#?}") };

    Machine { own: &own, configuration: &configuration }.run(copy);
    own.make_token("publisher", "user:late");
    own.redis.kill();
    Machine { own: &own, configuration: &configuration }.run(restore);
    own.redis.start_again().await;
    let tokens = own.run(&["token", "list"], 0);
    assert!(tokens.contains("user:operator") && !tokens.contains("user:late"), "{tokens}");
}
