//! Result of comparing the kernel state with the desired state.

use types::NetworkId;

use crate::plan::ChangeKind;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyResult {
    /// Unexpected differences. All are repaired except those in `unrepaired`.
    pub differences: Vec<Difference>,
    /// Remaining differences with their reasons.
    pub unrepaired: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub kind: ChangeKind,
    /// Its network, if it belongs to a single one.
    pub network: Option<NetworkId>,
    /// The change that repairs it, such as `add link sw-in`.
    pub description: String,
}

impl VerifyResult {
    /// Whether there were no differences.
    pub fn is_empty(&self) -> bool {
        self.differences.is_empty() && self.unrepaired.is_empty()
    }
}
