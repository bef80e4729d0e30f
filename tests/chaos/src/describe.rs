//! The parts of a history as text, for violations and the report. Node index 0 is shown as `n1`.

use std::fmt::{Display, Formatter, Result};

use crate::history::{Container, Fault, Outcome, Span, Work};

impl Display for Span {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let start = self.start.as_secs_f64();
        let end = self.end.as_secs_f64();
        write!(f, "{start:.2} to {end:.2} s")
    }
}

impl Display for Outcome {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Done => write!(f, "done"),
            Self::Failed(error) => write!(f, "failed: {error}"),
            Self::Unknown(error) => write!(f, "unknown result: {error}"),
        }
    }
}

impl Display for Fault {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "step {}: {:?} on", self.step, self.kind)?;
        for node in &self.nodes {
            write!(f, " n{}", node + 1)?;
        }
        if let Some(container) = &self.container {
            write!(f, " ({container})")?;
        }
        write!(f, " for {:.1?}", self.span.length())
    }
}

impl Display for Work {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "step {}: {:?}", self.step, self.kind)?;
        if let Some(node) = self.node {
            write!(f, " n{}", node + 1)?;
        }
        let manager = self.manager + 1;
        let length = self.span.length();
        write!(f, " through n{manager} in {length:.1?}: {}", self.outcome)
    }
}

impl Display for Container {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{:?} {} on n{}", self.role, self.name, self.node + 1)
    }
}
