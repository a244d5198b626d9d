//! Compares Standfast with a minimal durable step loop on the same Redis and RabbitMQ. Options add
//! embedded mode, separate processes, scaling and the SDKs.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "it prints what it measures")]

mod options;

mod backends;
mod baseline;
mod comparison;
mod growth;
mod memory;
mod processes;
mod report;
mod sdk_workers;
mod sdks;

use clap::Parser;

use crate::options::Options;

/// The allocator of the `standfast` program, whose steps are measured here.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(measure(&options))
}

async fn measure(options: &Options) -> anyhow::Result<()> {
    let shown = if options.growth {
        growth::measure_growth(options).await?
    } else if options.sdks {
        sdks::compare_sdks(options).await?
    } else if options.processes {
        processes::all(options).await?.json()
    } else {
        comparison::run_all(options).await?.json()
    };
    if options.json {
        println!("{}", serde_json::to_string_pretty(&shown)?);
    }
    Ok(())
}
