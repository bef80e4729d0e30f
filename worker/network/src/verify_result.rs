//! Result of comparing the kernel state with the desired state.

use types::NetworkId;

use crate::plan::ChangeKind;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyResult {
    /// The differences that were found, except those due to new inputs from the managers.
    pub differences: Vec<Difference>,
    /// Descriptions of the problems that remain after the repair. They may be among `differences`.
    pub unrepaired: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The kind of object that differs.
    pub kind: ChangeKind,
    /// Its network, if it belongs to a single one.
    pub network: Option<NetworkId>,
    /// The change that repairs it, such as `add link sw-in`.
    pub description: String,
}

impl VerifyResult {
    /// Whether nothing differed and no problem remains.
    pub fn is_empty(&self) -> bool {
        self.differences.is_empty() && self.unrepaired.is_empty()
    }
}
