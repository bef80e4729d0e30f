//! Limits each deployer to one build or load at a time on this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use tonic::Status;
use types::deployer::Confinement;

/// The stacks of the deployers that build or load an image on this node. Clones share all state.
#[derive(Clone, Default)]
pub struct BuildingDeployers(Arc<parking_lot::Mutex<BTreeSet<Vec<String>>>>);

/// While it exists, its deployer starts no other build or load here.
pub(crate) struct Turn {
    building: BuildingDeployers,
    stacks: Vec<String>,
}

impl BuildingDeployers {
    pub(crate) fn begin(&self, deployer: &Confinement) -> Result<Turn, Status> {
        if !self.0.lock().insert(deployer.stacks.clone()) {
            let problem = "this deployer is already building or loading an image: try again later";
            return Err(Status::resource_exhausted(problem));
        }
        Ok(Turn { building: self.clone(), stacks: deployer.stacks.clone() })
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.building.0.lock().remove(&self.stacks);
    }
}
