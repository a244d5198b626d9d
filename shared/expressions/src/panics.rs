//! Keeps a panic inside `cel` to the expression that caused it.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::ExpressionError;

/// Runs what may panic inside `cel`, and makes a fault of it.
pub(crate) fn without_panic<T>(
    run: impl FnOnce() -> Result<T, ExpressionError>,
) -> Result<T, ExpressionError> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(panic_fault(&*panic)))
}

fn panic_fault(panic: &(dyn Any + Send)) -> ExpressionError {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
    ExpressionError::new(format!("the cel library failed on this expression: {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_becomes_a_fault() {
        let result: Result<(), ExpressionError> = without_panic(|| panic!("index {}", 3));
        let message = result.expect_err("it panicked").message;
        assert_eq!(message, "the cel library failed on this expression: index 3");
    }
}
