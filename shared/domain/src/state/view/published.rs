//! A task's published values and current labels.

use std::collections::BTreeMap;

use super::View;
use crate::error::DecideError;
use crate::state::record::{Key, Published, Record};

impl View {
    pub fn published(&self) -> Result<Published, DecideError> {
        if self.header()?.has_published
            && let Some(Record::Published(published)) = self.get(&Key::Published)?
        {
            return Ok(Published::clone(published));
        }
        Ok(Published::default())
    }

    pub fn labels(&self) -> Result<BTreeMap<String, String>, DecideError> {
        Ok(match self.header()?.has_published {
            true => self.owner()?.labels(self.meta()?),
            false => self.meta()?.labels.clone(),
        })
    }
}
