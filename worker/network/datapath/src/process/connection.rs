//! A connection to a daemon that sends requests, or to a newer process that takes over this one.

use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use datapath_client::PROTOCOL;
use datapath_client::message::{
    EVENT_ID, Hello, Peers, Request, RequestKind, Response, ResponseKind,
};
use fd_socket::Channel;

use super::state::ProcessState;
use super::take_over;

/// Serves a connection until it closes.
pub(super) async fn serve(state: Rc<ProcessState>, mut channel: Channel) {
    // An error only ends this connection, which the daemon notices and logs itself.
    let _ = serve_requests(&state, &mut channel).await;
}

async fn serve_requests(state: &Rc<ProcessState>, channel: &mut Channel) -> io::Result<()> {
    let Some(frame) = channel.receive().await? else { return Ok(()) };
    let request: Request = frame.decode()?;
    match request.kind {
        Some(RequestKind::Hello(hello)) if hello.protocol == PROTOCOL => {}
        Some(RequestKind::HandOver(_)) => return take_over::hand_over(state, channel).await,
        _ => {
            let reason = format!("the first message must be a hello with protocol {PROTOCOL}");
            return send_response(channel, request.id, ResponseKind::Refused(reason)).await;
        }
    }
    let welcome = Hello { protocol: PROTOCOL, release: state.release().to_owned() };
    send_response(channel, request.id, ResponseKind::Welcome(welcome)).await?;
    let connection_number = state.register_daemon();
    let mut peers = state.peers();
    // A new daemon learns at once which other nodes are up, without waiting for a change.
    peers.mark_changed();
    loop {
        tokio::select! {
            frame = channel.receive() => {
                let Some(frame) = frame? else { return Ok(()) };
                let Request { id, kind } = frame.decode()?;
                let response =
                    handle_request(state, connection_number, kind, frame.descriptors).await;
                send_response(channel, id, response).await?;
            }
            changed = peers.changed() => {
                if changed.is_err() {
                    // The sender of the states is gone, so the process is exiting.
                    return Ok(());
                }
                let states = Peers::from(&*peers.borrow_and_update());
                send_response(channel, EVENT_ID, ResponseKind::Peers(states)).await?;
            }
            () = state.exit_requested() => return Ok(()),
        }
    }
}

async fn handle_request(
    state: &ProcessState,
    connection_number: u64,
    request: Option<RequestKind>,
    descriptors: Vec<OwnedFd>,
) -> ResponseKind {
    match request {
        None => ResponseKind::Refused(String::from("this release does not support the request")),
        // A later daemon has connected, and the earlier daemon must not undo its changes.
        Some(_) if !state.is_latest_daemon(connection_number) => {
            ResponseKind::Refused(String::from("another daemon controls this process"))
        }
        Some(kind) => state
            .handle_request(kind, descriptors)
            .await
            .unwrap_or_else(|error| ResponseKind::Refused(format!("{error:#}"))),
    }
}

async fn send_response(channel: &mut Channel, id: u64, kind: ResponseKind) -> io::Result<()> {
    let response = Response { id, kind: Some(kind) };
    channel.send(&response, &[]).await
}
