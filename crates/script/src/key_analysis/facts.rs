//! Assumptions that hold until they, or those that they depend on, are refuted.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fact(u32);

impl Fact {
    pub(super) const FALSE: Self = Self(u32::MAX);
}

/// The dependents of each fact, or `None` once it is refuted.
#[derive(Debug, Default)]
pub(super) struct Facts(Vec<Option<Vec<Fact>>>);

impl Facts {
    pub(super) fn assume(&mut self) -> Fact {
        self.0.push(Some(Vec::new()));
        u32::try_from(self.0.len() - 1).map_or(Fact::FALSE, Fact)
    }

    /// Returns a fact that depends on `condition`.
    pub(super) fn derive(&mut self, condition: Fact) -> Fact {
        if !self.holds(condition) {
            return Fact::FALSE;
        }
        let fact = self.assume();
        self.require(fact, condition);
        fact
    }

    pub(super) fn holds(&self, fact: Fact) -> bool {
        matches!(self.0.get(fact.0 as usize), Some(Some(_)))
    }

    /// Makes `fact` depend on `condition`.
    pub(super) fn require(&mut self, fact: Fact, condition: Fact) {
        match self.0.get_mut(condition.0 as usize) {
            Some(Some(dependents)) => dependents.push(fact),
            _ => self.refute(fact),
        }
    }

    pub(super) fn refute(&mut self, fact: Fact) {
        let (mut next, mut pending) = (Some(fact), Vec::new());
        while let Some(Fact(idx)) = next {
            pending.extend(self.0.get_mut(idx as usize).and_then(Option::take).unwrap_or_default());
            next = pending.pop();
        }
    }
}
