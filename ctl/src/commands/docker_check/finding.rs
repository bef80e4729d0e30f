//! The result for a setting or an object of Docker.

/// How swarmd treats a setting or an object, compared with Docker. Ordered from best to worst.
#[derive(Clone, Copy, Debug, derive_more::Display, PartialEq, Eq, PartialOrd, Ord)]
#[display(rename_all = "lowercase")]
pub(super) enum Verdict {
    Same,
    Different,
    Refused,
}

/// The result for one checked item. Unlike a finding of `doctor`, it need not be a problem.
#[derive(Debug)]
pub(super) struct Finding {
    /// The type of the checked item, such as `setting` or `service`.
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) verdict: Verdict,
    /// The difference or the reason, and what to do.
    pub(super) details: String,
}

impl Finding {
    pub(super) fn new(kind: &'static str, name: &str, assessment: (Verdict, String)) -> Self {
        let (verdict, details) = assessment;
        Self { kind, name: name.to_owned(), verdict, details }
    }
}
