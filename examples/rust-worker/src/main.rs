//! A worker with one handler, `shout`. See `README.md` for how to run it.

use standfast_sdk::{Context, Error, HandlerError, Worker};

#[derive(serde::Deserialize)]
struct ShoutInput {
    text: String,
}

#[derive(serde::Serialize)]
struct ShoutOutput {
    text: String,
}

async fn shout(context: Context, input: ShoutInput) -> Result<ShoutOutput, HandlerError> {
    context.log(format!("attempt {} shouts", context.attempt()));
    Ok(ShoutOutput { text: input.text.to_uppercase() })
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let worker = Worker::from_env()?.queue("default").concurrency(4);
    worker.handler("shout", shout).run().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn it_shouts() {
        let input = std::collections::BTreeMap::from([("text", "hello")]);
        let ended = standfast_sdk::testing::run_handler(shout, input).await;
        assert_eq!(ended.output().expect("it succeeds")["text"], "HELLO");
    }
}
