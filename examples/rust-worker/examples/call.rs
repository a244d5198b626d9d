//! Calls the `shout` handler and prints its result.
#![allow(clippy::print_stdout)]

use std::time::Duration;

use standfast_sdk::{Client, ResultError};

#[derive(serde::Serialize, serde::Deserialize)]
struct Message {
    text: String,
}

#[tokio::main]
async fn main() -> Result<(), ResultError> {
    let client = Client::from_env()?;
    let task = client.start("shout", Message { text: "hello".to_owned() }).await?;
    let shouted: Message = task.result(Duration::from_secs(10)).await?;
    println!("{}", shouted.text);
    Ok(())
}
