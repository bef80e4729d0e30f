//! Limits the bandwidth of a container.
//!
//! Each direction has one queue: an `ifb` pseudo-device with a token bucket, through which all
//! interfaces redirect their packets. So the limit applies to their sum, and packets wait instead
//! of being dropped. The devices are in the container's namespace and end with it.

use std::io;

use netlink_packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::InfoKind;
use netlink_packet_route::tc::{
    TcAction, TcActionAttribute, TcActionMirror, TcActionMirrorOption, TcActionOption,
    TcActionType, TcAttribute, TcFilterU32, TcFilterU32Option, TcHandle, TcMirror,
    TcMirrorActionType, TcOption, TcU32Key, TcU32Selector, TcU32SelectorFlags,
};
use types::bandwidth::{Bandwidth, RECEIVE_QUEUE, SEND_QUEUE};

use super::execute_additions;
use crate::socket::{NO_FLAGS, Request, Socket};
use crate::state::LinkName;
use crate::{message, observe};

/// The bucket holds 1/50 of the bytes of a second: those of 20 ms.
const BURST_DIVISOR: u64 = 50;
/// The queue holds another 1/20: the bytes of 50 ms.
const QUEUE_DIVISOR: u64 = 20;
/// The bucket must hold the largest packet, and TCP needs room for some more.
const BURST_PACKETS_MIN: u64 = 8;
/// The rate of a direction without a limit.
const UNLIMITED: u64 = 0;
const QUEUE_BYTES_MAX: u64 = 16 << 20;

/// Options of the token bucket filter, from `linux/pkt_sched.h`.
const TCA_TBF_PARMS: u16 = 1;
const TCA_TBF_RATE64: u16 = 4;
const TCA_TBF_BURST: u16 = 6;
const TC_LINKLAYER_ETHERNET: u8 = 1;

/// The protocol number that matches all packets, from `linux/if_ether.h`.
const ETH_P_ALL: u16 = 3;
/// The priority 1 in the upper half, and the protocol in network byte order in the lower half.
const FILTER_INFO: u32 = (1 << 16) | ETH_P_ALL.to_be() as u32;

/// Limits the interfaces with these indices, in the namespace of the socket. Idempotent.
pub(super) fn limit(
    socket: &mut Socket,
    bandwidth: Bandwidth,
    interfaces: &[u32],
    mtu: u32,
) -> io::Result<()> {
    // Each direction has the name of its device, its rate, and the minor number of its hook.
    for (name, rate, hook) in [
        (RECEIVE_QUEUE, bandwidth.receive, TcHandle::MIN_INGRESS),
        (SEND_QUEUE, bandwidth.send, TcHandle::MIN_EGRESS),
    ] {
        if rate == UNLIMITED {
            continue;
        }
        let limited = add_queue(socket, name, rate, mtu).and_then(|queue| {
            interfaces.iter().try_for_each(|interface| redirect(socket, *interface, hook, queue))
        });
        limited.map_err(|error| {
            let modules = "ifb, sch_tbf, sch_ingress, cls_u32 and act_mirred";
            let problem = format!("bandwidth limits need the kernel modules {modules}: {error}");
            io::Error::new(error.kind(), problem)
        })?;
    }
    Ok(())
}

/// Adds an `ifb` device that passes `rate` bytes per second, and returns its index.
fn add_queue(socket: &mut Socket, name: &str, rate: u64, mtu: u32) -> io::Result<u32> {
    let device = LinkName::existing(name);
    execute_additions(socket, &[message::add_plain_link(&device, InfoKind::Ifb)])?;
    let index = observe::index_of(socket, &device)?;
    // Only avoids a link-local address, so errors, as on kernels without IPv6, are ignored.
    let _ = std::fs::write(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), "1");
    let mut bucket = message::traffic_control(index, TcHandle::ROOT, "tbf");
    bucket.attributes.push(TcAttribute::Options(token_bucket(rate, mtu)));
    let add_bucket = create_request(RouteNetlinkMessage::NewQueueDiscipline(bucket));
    let set_up = message::set_link(index, Vec::new(), message::LinkState::Up);
    execute_additions(socket, &[add_bucket, set_up])?;
    Ok(index)
}

fn token_bucket(rate: u64, mtu: u32) -> Vec<TcOption> {
    let u32_bytes = |number: u64| u32::try_from(number).unwrap_or(u32::MAX).to_ne_bytes();
    let burst = (rate / BURST_DIVISOR).max(BURST_PACKETS_MIN * u64::from(mtu)).min(QUEUE_BYTES_MAX);
    let queue_bytes = (burst + rate / QUEUE_DIVISOR).min(QUEUE_BYTES_MAX);
    // The 36 bytes of `struct tc_tbf_qopt`: the link layer (byte 1), the rate (8..12), no peak rate
    // (12..24), the size of the queue (24..28), and two sizes that `TCA_TBF_BURST` replaces.
    let mut parameters = vec![0; 36];
    parameters[1] = TC_LINKLAYER_ETHERNET;
    parameters[8..12].copy_from_slice(&u32_bytes(rate));
    parameters[24..28].copy_from_slice(&u32_bytes(queue_bytes));
    let options = [
        (TCA_TBF_PARMS, parameters),
        (TCA_TBF_RATE64, rate.to_ne_bytes().into()),
        (TCA_TBF_BURST, u32_bytes(burst).into()),
    ];
    let option = |(kind, value)| TcOption::Other(DefaultNla::new(kind, value));
    options.map(option).into()
}

/// Sends all packets that pass the ingress or egress `hook` of an interface through a queue.
fn redirect(socket: &mut Socket, interface: u32, hook: u16, queue: u32) -> io::Result<()> {
    execute_additions(socket, &[message::add_filter_hooks(interface)])?;

    let parent = TcHandle { minor: hook, ..TcHandle::CLSACT };
    let mut filter = message::traffic_control(interface, parent, TcFilterU32::KIND);
    filter.header.info = FILTER_INFO;
    // The kernel would add a duplicate, so an earlier filter is deleted. A missing one is no error.
    let message = RouteNetlinkMessage::DelTrafficFilter(filter.clone());
    socket.execute(&[Request { message, flags: NO_FLAGS }])?;

    let mut match_all = TcU32Selector::default();
    match_all.flags = TcU32SelectorFlags::Terminal;
    match_all.nkeys = 1;
    match_all.keys = vec![TcU32Key::default()];
    let mut mirror = TcMirror::default();
    mirror.generic.action = TcActionType::Stolen; // The packet leaves its original path.
    mirror.eaction = TcMirrorActionType::EgressRedir;
    mirror.ifindex = queue;
    let mut action = TcAction::default();
    action.attributes = vec![
        TcActionAttribute::Kind(TcActionMirror::KIND.to_owned()),
        TcActionAttribute::Options(vec![TcActionOption::Mirror(TcActionMirrorOption::Parms(
            mirror,
        ))]),
    ];
    filter.attributes.push(TcAttribute::Options(vec![
        TcOption::U32(TcFilterU32Option::Selector(match_all)),
        TcOption::U32(TcFilterU32Option::Action(vec![action])),
    ]));
    execute_additions(socket, &[create_request(RouteNetlinkMessage::NewTrafficFilter(filter))])
}

fn create_request(message: RouteNetlinkMessage) -> Request {
    let flags = NLM_F_CREATE | NLM_F_EXCL;
    Request { message, flags }
}
