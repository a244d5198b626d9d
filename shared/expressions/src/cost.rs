//! The budget of an evaluation, which bounds its time and its memory.

use crate::ExpressionError;
use crate::limits::{BYTES_PER_COST, COST_MAX};

/// What is left of the budget.
#[derive(Debug)]
pub(crate) struct CostMeter {
    left: u64,
    exhausted: bool,
}

impl CostMeter {
    pub(crate) fn full() -> Self {
        Self { left: COST_MAX, exhausted: false }
    }

    pub(crate) fn charge(&mut self, units: u64) -> Result<(), ExpressionError> {
        match self.left.checked_sub(units) {
            Some(left) if !self.exhausted => {
                self.left = left;
                Ok(())
            }
            _ => {
                self.exhausted = true;
                Err(ExpressionError::new(format!(
                    "expression costs more than {COST_MAX} steps; pass the data to a handler and \
                     process it there"
                )))
            }
        }
    }

    /// Whether more was asked for than there was; what came of that says nothing of the values.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.exhausted
    }

    pub(crate) fn charge_bytes(&mut self, bytes: usize) -> Result<(), ExpressionError> {
        self.charge((bytes / BYTES_PER_COST) as u64 + 1)
    }
}
