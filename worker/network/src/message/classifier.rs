//! Requests that attach a BPF program to a link, as a filter of traffic control.

use std::os::fd::{AsRawFd as _, OwnedFd};

use netlink_packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{TcAttribute, TcHandle, TcMessage, TcOption};

use super::{NO_FLAGS, add_filter_hooks, traffic_control};
use crate::socket::Request;

// Options of the filter, from `linux/pkt_cls.h`.
const TCA_BPF_FD: u16 = 6;
const TCA_BPF_FLAGS: u16 = 8;
const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;

/// Identifies a filter on its link.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    /// [`TcHandle::MIN_INGRESS`] or [`TcHandle::MIN_EGRESS`].
    pub(crate) hook: u16,
    pub(crate) priority: u16,
    /// The Ethernet type of the frames that the program sees.
    pub(crate) protocol: u16,
}

/// Adds a program, or replaces that of an earlier process. The kernel rejects the first request if the
/// link has its hooks already.
pub(crate) fn attach(link: u32, position: Position, program: &OwnedFd) -> [Request; 2] {
    let mut filter = filter(link, position);
    filter.header.handle.minor = 1;
    let descriptor = program.as_raw_fd().cast_unsigned();
    let options = [(TCA_BPF_FD, descriptor), (TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT)]
        .map(|(kind, value)| TcOption::Other(DefaultNla::new(kind, value.to_ne_bytes().into())));
    filter.attributes.push(TcAttribute::Options(options.into()));
    let message = RouteNetlinkMessage::NewTrafficFilter(filter);
    [add_filter_hooks(link), Request { message, flags: NLM_F_CREATE | NLM_F_REPLACE }]
}

pub(crate) fn detach(link: u32, position: Position) -> Request {
    let message = RouteNetlinkMessage::DelTrafficFilter(filter(link, position));
    Request { message, flags: NO_FLAGS }
}

fn filter(link: u32, position: Position) -> TcMessage {
    let mut filter =
        traffic_control(link, TcHandle { minor: position.hook, ..TcHandle::CLSACT }, "bpf");
    filter.header.info = u32::from(position.priority) << 16 | u32::from(position.protocol.to_be());
    filter
}
