//! Refuses a new node with which no tunnel would work, before that node exists.

use std::net::IpAddr;

use proto::ca::PortProbe;
use tonic::Status;
use tonic::metadata::MetadataValue;

/// Limits of a probe. A machine has one address of each family.
const ADDRESSES_MAX: usize = 2;
const PAYLOAD_BYTES_MAX: usize = 64;

/// Metadata key of the response to a machine whose probe has not returned.
const CLOSED_KEY: &str = "swarm-port-closed";

/// Exchanges UDP packets with a joining machine.
#[boxed::future]
pub trait PortProber: Send + Sync + 'static {
    /// Sends `payload` to `port` at one of the addresses, and waits until it returns to the same
    /// port of this machine. The error tells the user how to open the port here.
    async fn probe(
        &self,
        addresses: Vec<IpAddr>,
        port: u16,
        payload: Vec<u8>,
    ) -> Result<(), String>;
}

/// Whether a manager rejected a join because the probe has not returned. It cannot tell in which
/// direction the probe was lost, and its message assumes the way back.
#[must_use]
pub fn is_port_closed(status: &Status) -> bool {
    status.metadata().contains_key(CLOSED_KEY)
}

pub(crate) async fn check(
    prober: &dyn PortProber,
    probe: &PortProbe,
    port: u16,
) -> Result<(), Status> {
    let parsed: Result<Vec<IpAddr>, _> = probe.addrs.iter().map(|text| text.parse()).collect();
    let has_payload = (1..=PAYLOAD_BYTES_MAX).contains(&probe.payload.len());
    let Some(addresses) = parsed.ok().filter(|list| has_payload && list.len() <= ADDRESSES_MAX)
    else {
        return Err(Status::invalid_argument(format!(
            "port_probe: use at most {ADDRESSES_MAX} IP addresses, and a payload of 1 to \
             {PAYLOAD_BYTES_MAX} bytes"
        )));
    };
    prober.probe(addresses, port, probe.payload.clone()).await.map_err(|problem| {
        let mut status = Status::failed_precondition(problem);
        status.metadata_mut().insert(CLOSED_KEY, MetadataValue::from_static("true"));
        status
    })
}
