//! Generates the code of a job. Each statement is one intended payment of each of its orders.

use std::ops::RangeInclusive;

use serde_json::{Value, json};

use crate::random::SimulationRng;

pub const QUEUE: &str = "billing";
/// The handlers that pay. Few names make unrelated requests resemble each other.
pub const PAYERS: [&str; 3] = ["charge", "credit", "refund"];
/// The orders that all jobs pay under a `once` key.
const ONCE_ORDERS: RangeInclusive<u64> = 0..=1;
/// Keeps the orders of different jobs apart.
const ORDERS_PER_JOB: u64 = 1_000;

/// The task that pays an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Own,
    Child,
    Detached,
}

/// An attempt to pay whose result the code does not get, so that it falls back to another.
#[derive(Clone, Copy, Debug)]
pub enum FirstTry {
    /// A child task pays, or starts detached tasks that do, and then fails.
    FailingChild(Place),
    /// A call races with a timer. If it loses, the code sends this request about it.
    Race(&'static str),
}

#[derive(Clone, Debug)]
pub struct Statement {
    pub orders: RangeInclusive<u64>,
    pub first_try: Option<FirstTry>,
    pub place: Place,
}

#[derive(Clone, Debug)]
pub struct Program {
    /// The statements of each generation.
    pub pages: Vec<Vec<Statement>>,
    pub class: &'static str,
}

pub fn is_once(order: u64) -> bool {
    ONCE_ORDERS.contains(&order)
}

pub fn order_of(request: &Value) -> u64 {
    request["order"].as_u64().expect("every request names its order")
}

pub fn payer(order: u64) -> &'static str {
    PAYERS[if is_once(order) { 2 } else { usize::from(order.is_multiple_of(3)) }]
}

/// The amount of a `once` order is the same for all jobs.
pub fn request(order: u64, cents: &Value) -> Value {
    json!({ "order": order, "cents": if is_once(order) { &Value::Null } else { cents } })
}

impl Statement {
    fn of(order: u64, random: &mut SimulationRng) -> Self {
        let first_try = match random.below(10) {
            0 | 1 => Some(FirstTry::FailingChild(*random.pick(&[Place::Own, Place::Detached]))),
            2 | 3 => Some(FirstTry::Race(random.pick(&["cancel", "abandon"]))),
            _ => None,
        };
        let place = *random.pick(&[Place::Own, Place::Own, Place::Child, Place::Detached]);
        Self { orders: order..=order, first_try, place }
    }
}

impl Program {
    /// `batch` is the number of orders that detached tasks pay twice over, if it is not 0.
    pub fn generate(random: &mut SimulationRng, job: u64, batch: u64) -> Self {
        let first = (job + 1) * ORDERS_PER_JOB;
        let mut pages = vec![Vec::new(); *random.pick(&[1, 1, 2, 3])];
        if pages.len() > 1 {
            // A monthly charge.
            pages.iter_mut().for_each(|page| page.push(Statement::of(first, random)));
        }
        let mut orders = vec![first + 1];
        if random.chance(600) {
            // A deliberate pair.
            orders.extend([first + 2; 2]);
        }
        if random.chance(700) {
            orders.push(random.between(*ONCE_ORDERS.start(), *ONCE_ORDERS.end()));
        }
        let mut statements = Vec::from_iter(orders.iter().map(|it| Statement::of(*it, random)));
        if batch > 0 {
            statements.push(Statement {
                orders: first + 3..=first + 2 + batch,
                first_try: Some(FirstTry::FailingChild(Place::Detached)),
                place: Place::Detached,
            });
        }
        for statement in statements {
            let page = usize::try_from(random.below(pages.len() as u64)).unwrap();
            let at = usize::try_from(random.between(0, pages[page].len() as u64)).unwrap();
            pages[page].insert(at, statement);
        }
        Self { pages, class: if random.chance(400) { "idempotent" } else { "irreversible" } }
    }

    /// Returns each order as often as one run intends to pay it.
    pub fn orders(&self) -> impl Iterator<Item = u64> {
        self.pages.iter().flatten().flat_map(|statement| statement.orders.clone())
    }

    pub fn class_of(&self, order: u64) -> &'static str {
        match is_once(order) {
            true => ["irreversible", "idempotent"][usize::from(order % 2 == 1)],
            false => self.class,
        }
    }

    /// Returns the step that makes a request.
    pub fn step(&self, request: &Value) -> Value {
        let order = order_of(request);
        let mut step = json!({ "uses": payer(order), "args": request, "queue": QUEUE,
            "effect": self.class_of(order), "timeout": "10s" });
        if is_once(order) {
            step["once"] = json!("refund-${{ args.order }}");
        }
        step
    }
}
