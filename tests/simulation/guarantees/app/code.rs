//! The application's code, and the changes that deployments make to it.

use serde_json::{Value, json};

use crate::guarantees::plans::{APPROVERS, OWNER};
use crate::random::SimulationRng;
use crate::state::digest;

pub const QUEUE: &str = "app";
/// The handlers that every release has, besides those that pay.
const HANDLERS: [&str; 4] = ["bill", "settle", "think", "unpay"];

/// The only approvers that the definitions allow. Starts and calls also name the owner.
pub const FINANCE: [&str; 2] = [APPROVERS[1], APPROVERS[2]];

/// The task that pays an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Own,
    Child,
    Detached,
}

/// A statement of the function `bill`.
#[derive(Clone, Copy, Debug)]
pub enum Statement {
    /// Pays an order, unless an earlier generation has dealt with it.
    Pay(u64, Place),
    /// Calls a step that declares a cost and reports none.
    Think,
    /// Waits for a signal.
    Listen,
    Sleep,
}

#[derive(Clone, Copy, Debug)]
pub enum Edit {
    Rename,
    Insert,
    Reorder,
    MoveToTask,
    MoveToPage,
    RequireApproval,
    RollBack,
}

/// One version of the code.
#[derive(Clone, Debug)]
pub struct Release {
    /// The statements of each generation.
    pub pages: Vec<Vec<Statement>>,
    /// The numbers in the names of the steps that pay even and odd orders.
    names: [usize; 2],
    pub class: &'static str,
    pub has_undo: bool,
    /// Whether the definitions of those steps require approval.
    has_approval: bool,
    /// Whether the lease of `bill` requires approval.
    has_lease_approval: bool,
    /// The limit in the lease of `bill`, in dollars.
    pub limit: Option<u64>,
    /// Whether a function fails when one of its calls does.
    pub raises: bool,
    /// Whether `bill` abandons a wait for a signal before it continues as new.
    pub abandons_wait: bool,
    pub settle_thinks: bool,
    /// Whether its steps run only in their function's process.
    pub is_local: bool,
    /// Which of the [weakenings](Self::weakening) its calls of guarded steps try.
    weakening: usize,
}

impl Edit {
    pub const ALL: [Self; 7] = [
        Self::Rename,
        Self::Insert,
        Self::Reorder,
        Self::MoveToTask,
        Self::MoveToPage,
        Self::RequireApproval,
        Self::RollBack,
    ];
}

fn any_place(random: &mut SimulationRng) -> Place {
    *random.pick(&[Place::Own, Place::Own, Place::Child, Place::Detached])
}

fn index(random: &mut SimulationRng, length: usize) -> usize {
    usize::try_from(random.below(length as u64)).unwrap()
}

impl Release {
    pub fn generate(random: &mut SimulationRng, may_continue: bool) -> Self {
        let pages = if may_continue { *random.pick(&[1, 2, 2, 2, 3]) } else { 1 };
        let mut release = Self {
            pages: vec![Vec::new(); pages],
            names: [0, usize::from(random.chance(300))],
            class: if random.chance(200) { "idempotent" } else { "irreversible" },
            has_undo: random.chance(500),
            has_approval: random.chance(250),
            has_lease_approval: random.chance(300),
            limit: random.chance(600).then(|| random.between(1, 4)),
            raises: random.chance(400),
            abandons_wait: random.chance(300),
            settle_thinks: random.chance(300),
            is_local: random.chance(500),
            weakening: index(random, 4),
        };
        for order in 0..random.between(2, 3) {
            let place = any_place(random);
            release.insert(Statement::Pay(order, place), random);
        }
        release.insert(Statement::Think, random);
        for _ in 0..random.between(0, 2) {
            let statement = *random.pick(&[Statement::Think, Statement::Listen, Statement::Sleep]);
            release.insert(statement, random);
        }
        if random.chance(500) {
            release.pages[pages - 1].push(Statement::Listen);
        }
        release
    }

    /// Derives the next release from the earlier ones.
    pub fn edit(earlier: &[Self], random: &mut SimulationRng) -> (Edit, Self) {
        let (edit, mut next) = (*random.pick(&Edit::ALL), earlier[earlier.len() - 1].clone());
        let payments = next.payments();
        let (page, at) = *random.pick(&payments);
        // No earlier release has used this number for an order or a name.
        let fresh = earlier.len() + 2;
        match edit {
            Edit::Rename => {
                let old = *random.pick(&next.names);
                next.names = next.names.map(|name| if name == old { fresh } else { name });
            }
            Edit::Insert => {
                next.pages[page].insert(at, Statement::Pay(fresh as u64, any_place(random)));
            }
            Edit::Reorder => {
                let others = Vec::from_iter(payments.into_iter().filter(|it| *it != (page, at)));
                let (other_page, other_at) = *random.pick(&others);
                let statement = next.pages[page][at];
                next.pages[page][at] =
                    std::mem::replace(&mut next.pages[other_page][other_at], statement);
            }
            Edit::MoveToTask => {
                if let Statement::Pay(_, place) = &mut next.pages[page][at] {
                    let mut others = vec![Place::Own, Place::Child, Place::Detached];
                    others.retain(|other| other != place);
                    *place = *random.pick(&others);
                }
            }
            Edit::MoveToPage => {
                let statement = next.pages[page].remove(at);
                next.insert(statement, random);
            }
            Edit::RequireApproval => next.has_approval = true,
            Edit::RollBack => next = random.pick(earlier).clone(),
        }
        (edit, next)
    }

    fn insert(&mut self, statement: Statement, random: &mut SimulationRng) {
        let page = index(random, self.pages.len());
        let at = index(random, self.pages[page].len() + 1);
        self.pages[page].insert(at, statement);
    }

    /// Returns the page and position of each payment.
    fn payments(&self) -> Vec<(usize, usize)> {
        let mut found = Vec::new();
        for (page, statements) in self.pages.iter().enumerate() {
            let all = statements.iter().enumerate();
            let payments = all.filter(|(_, statement)| matches!(statement, Statement::Pay(..)));
            found.extend(payments.map(|(at, _)| (page, at)));
        }
        found
    }

    /// Returns the name of the step that pays an order.
    pub fn payer(&self, order: u64) -> String {
        format!("pay{}", self.names[usize::from(order % 2 == 1)])
    }

    pub fn handlers(&self) -> Vec<String> {
        let mut all = Vec::from_iter(HANDLERS.map(str::to_owned));
        all.extend([self.payer(0), self.payer(1)]);
        all.dedup();
        all
    }

    /// Returns a digest of the code, so that a rollback has the build of the earlier release.
    pub fn build(&self) -> String {
        format!("{:x}", digest(format!("{self:?}").as_bytes()))
    }

    pub fn requires_approval(&self) -> bool {
        self.has_approval || self.has_lease_approval
    }

    /// Returns how many of [`FINANCE`] must approve a payment.
    pub fn quorum(&self) -> usize {
        if self.has_approval { FINANCE.len() } else { 1 }
    }

    /// Returns options with which a call tries to remove a term of its step's definition.
    pub fn weakening(&self) -> Value {
        match self.weakening {
            _ if !self.has_approval => json!({ "effect": "none" }),
            0 => json!({ "approval": false, "effect": "none" }),
            1 => json!({ "approval": { "expires": "7200s" } }),
            2 => json!({ "approval": { "by": [OWNER], "quorum": 1 } }),
            _ => json!({ "approval": { "if": "false" } }),
        }
    }

    /// Returns the definitions of its functions and steps. Starts and calls repeat none of them.
    pub fn announcement(&self, worker: &str) -> Value {
        let (mut bill, mut pay) = (json!({}), json!({ "effect": self.class }));
        if self.has_lease_approval {
            bill["lease"]["approve"] = json!([self.class]);
            bill["approvers"] = json!(FINANCE);
        }
        if let Some(usd) = self.limit {
            bill["lease"]["limits"] = json!({ "usd": usd });
        }
        if self.has_approval {
            pay["approval"] = json!({ "by": FINANCE, "quorum": self.quorum() });
        }
        if self.has_undo {
            pay["undo"] = json!({ "uses": "unpay", "with": { "key": "${{ effect.key }}" } });
        }
        let handlers = Vec::from_iter(self.handlers().iter().map(|name| json!({ "name": name })));
        json!({
            "worker": worker,
            "queues": [QUEUE],
            "handlers": handlers,
            "functions": { "bill": bill, "settle": {} },
            "steps": { self.payer(0): pay, self.payer(1): pay },
        })
    }
}
