//! An unreliable external service that counts how often it executed each order.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use standfast_tests::binary::TestRng;
use standfast_tests::mock_http::{MockHttpResponse, MockHttpServer, header};
use standfast_tests::wait;

/// One order, under a name of its own.
#[derive(Clone, Debug, Default)]
pub struct ShopOrder {
    pub class: String,
    /// How often it was asked for.
    pub requests: usize,
    /// How often it was carried out; a repeat under its key is none where the class is idempotent.
    pub fulfilled: usize,
    /// The keys under which it came.
    pub keys: BTreeSet<String>,
}

type ShopOrders = Arc<Mutex<BTreeMap<String, ShopOrder>>>;

/// The shop, and the file in which programs write what they have carried out.
pub struct MockShop {
    server: MockHttpServer,
    orders: ShopOrders,
    pub file: PathBuf,
}

impl MockShop {
    /// Opens it; what becomes of each request is drawn from a seed.
    pub async fn open(seed: u64, file: PathBuf) -> Self {
        let orders = ShopOrders::default();
        let known = orders.clone();
        let server =
            MockHttpServer::start(move |head, number| serve(&known, seed, head, number)).await;
        Self { server, orders, file }
    }

    pub fn url(&self) -> &str {
        &self.server.url
    }

    /// Gives all orders: those of requests, and those that programs wrote down as
    /// `CLASS ORDER KEY`.
    pub fn orders(&self) -> BTreeMap<String, ShopOrder> {
        let mut orders = lock(&self.orders).clone();
        let text = std::fs::read_to_string(&self.file).unwrap_or_default();
        for line in text.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let order = orders.entry(words[1].to_owned()).or_default();
            order.class = words[0].to_owned();
            order.requests += 1;
            if order.keys.insert(words[2].to_owned()) || order.class != "idempotent" {
                order.fulfilled += 1;
            }
        }
        orders
    }

    /// Says whether anything was carried out under a key: what a person finds out who looks.
    pub fn has_fulfilled(&self, key: &str) -> bool {
        self.orders().values().any(|order| order.fulfilled > 0 && order.keys.contains(key))
    }
}

fn lock(orders: &ShopOrders) -> MutexGuard<'_, BTreeMap<String, ShopOrder>> {
    orders.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serves `GET /CLASS/ORDER`, which asks, and everything else to it, which orders.
fn serve(orders: &ShopOrders, seed: u64, head: &str, number: usize) -> MockHttpResponse {
    let mut words = head.split(' ');
    let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let Some((class, name)) = path.trim_start_matches('/').split_once('/') else {
        return MockHttpResponse::Status(404);
    };
    if method == "GET" {
        let done = lock(orders).get(name).is_some_and(|order| order.fulfilled > 0);
        return MockHttpResponse::Status(if done { 200 } else { 404 });
    }
    let Some(key) = header(head, "idempotency-key") else { return MockHttpResponse::Status(400) };
    let (does, answer) = random_response(seed, number);
    let mut orders = lock(orders);
    let order = orders.entry(name.to_owned()).or_default();
    order.class = class.to_owned();
    order.requests += 1;
    let is_new = order.keys.insert(key.to_owned());
    if does && (class != "idempotent" || is_new || order.fulfilled == 0) {
        order.fulfilled += 1;
    }
    answer
}

/// Draws what becomes of a request: whether it is carried out, and what is answered.
fn random_response(seed: u64, number: usize) -> (bool, MockHttpResponse) {
    let mut draw = TestRng::from_seed(seed ^ (number as u64).wrapping_mul(0x9e37_79b9));
    let slow = Duration::from_millis(500 + draw.below(5_000));
    match draw.below(100) {
        0..7 => (true, MockHttpResponse::Close),
        7..11 => (true, MockHttpResponse::Status(500)),
        11..15 => (false, MockHttpResponse::Close),
        15..19 => (false, MockHttpResponse::Status(429)),
        19..21 => (false, MockHttpResponse::Status(409)),
        21..45 => (true, MockHttpResponse::Delayed(Box::pin(wait::elapse(slow)), 201)),
        _ => (true, MockHttpResponse::Status(201)),
    }
}
