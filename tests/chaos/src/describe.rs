//! The parts of a history, the record of a chaos run, as text for messages and the report.

use std::fmt::{self, Display, Formatter};

use crate::history::{Container, Fault, Outcome, Span, Work, node_name};

impl Display for Span {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let start = self.start.as_secs_f64();
        let end = self.end.as_secs_f64();
        write!(f, "{start:.2} to {end:.2} s")
    }
}

impl Display for Outcome {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => write!(f, "done"),
            Self::Failed(error) => write!(f, "failed: {error}"),
            Self::Unknown(error) => write!(f, "unknown result: {error}"),
        }
    }
}

impl Display for Fault {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "step {}: {:?} on", self.step, self.kind)?;
        for node in &self.nodes {
            write!(f, " {}", node_name(*node))?;
        }
        if let Some(container) = &self.container {
            write!(f, " ({container})")?;
        }
        write!(f, " for {:.1?}", self.span.length())
    }
}

impl Display for Work {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "step {}: {:?}", self.step, self.kind)?;
        if let Some(node) = self.node {
            write!(f, " {}", node_name(node))?;
        }
        let manager = node_name(self.manager);
        let length = self.span.length();
        write!(f, " through {manager} in {length:.1?}: {}", self.outcome)
    }
}

impl Display for Container {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {} on {}", self.role, self.name, node_name(self.node))
    }
}
