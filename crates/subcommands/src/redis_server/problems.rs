//! Collects the problems of the settings, so that one start names all of them.

use anyhow::bail;

#[derive(Default)]
pub(super) struct Problems {
    refusals: Vec<String>,
    warnings: Vec<String>,
}

impl Problems {
    pub(super) fn warn(&mut self, warning: impl Into<String>) {
        self.warnings.push(warning.into());
    }

    pub(super) fn refuse(&mut self, error: &anyhow::Error) {
        let refusal = format!("{error:#}");
        if !self.refusals.contains(&refusal) {
            self.refusals.push(refusal);
        }
    }

    /// Returns the value, or records the error as a refusal.
    pub(super) fn check<T>(&mut self, result: anyhow::Result<T>) -> Option<T> {
        result.inspect_err(|error| self.refuse(error)).ok()
    }

    /// Returns the warnings. After a refusal, the error has a line for each problem instead.
    pub(super) fn conclude(self) -> anyhow::Result<Vec<String>> {
        if self.refusals.is_empty() {
            return Ok(self.warnings);
        }
        bail!([vec![self.refusals.join("\nerror: ")], self.warnings].concat().join("\nwarning: "))
    }
}
