//! Network partitions between nodes: in one or both directions, with silent packet loss.

use anyhow::Result;

use crate::Lab;

/// An unused MAC address. A permanent neighbor entry with it makes packets vanish without an error.
const UNUSED_MAC: &str = "02:00:00:00:de:ad";

impl Lab {
    /// Drops all packets from node `from` to node `to`. The other direction is not affected.
    pub fn cut(&self, from: usize, to: usize) -> Result<()> {
        let address = self.node(to).address();
        let neighbor = format!("{address} lladdr {UNUSED_MAC} dev eth0 nud permanent");
        let sender = self.node(from).net();
        sender.ip(&format!("neigh replace {neighbor}")).map(drop)
    }

    /// Reverts [`Lab::cut`].
    pub fn mend(&self, from: usize, to: usize) -> Result<()> {
        let address = self.node(to).address();
        let sender = self.node(from).net();
        sender.ip(&format!("neigh del {address} dev eth0")).map(drop)
    }
}
