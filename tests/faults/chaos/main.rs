//! The program behind `tests/scripts/chaos`. It injects random faults into a cluster under load,
//! then checks the guarantees.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod fault_injector;
mod hold_answers;
mod installation;
mod load;
mod mock_shop;
mod oracle;
mod plans;
mod run;

use std::process::ExitCode;
use std::time::Duration;

#[tokio::main]
async fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    let mut number = || words.next().and_then(|word| word.parse::<u64>().ok());
    let (Some(seconds), Some(seed)) = (number(), number()) else {
        println!("usage: ./tests/scripts/chaos [MINUTES] [--seed N]");
        return ExitCode::from(64);
    };
    ExitCode::from(u8::from(run::run(Duration::from_secs(seconds), seed).await > 0))
}
