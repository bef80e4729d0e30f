//! Streamed bodies and long-lived connections. At `/echo`, a task sends the request's body back.
//! In requests, `\n` stands for CRLF.

use std::time::Duration;

use futures::SinkExt;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use test_machine::{short_or_long, with_timeout};
use tokio::io::copy;
use tokio::net::TcpListener;

use crate::client::{
    assert_echoes, assert_has, get, open_websocket, read_all, read_until, send, text_body, write,
};
use crate::node::{service, task};

#[tokio::test]
async fn events_pass_at_once_also_from_a_stopping_task() {
    let mut node = node!();
    let mut stream = send("GET /echo HTTP/1.1\nhost: a.test\ntransfer-encoding: chunked\n\n").await;
    // Like server-sent events: the first passes before the task has left, and two more after it.
    for _ in 0..3 {
        write(&mut stream, "5\nevent\n").await;
        assert_has(&read_until(&mut stream, "event\r\n").await, "event");
        node.change(|service| service.tasks.clear()).await; // The task leaves the routing table.
    }
}

#[tokio::test]
async fn both_directions_stream_with_trailers() {
    let mut node = node!();
    let mut client = node.http2().await;
    for (h2c, has_trailers) in [(true, true), (true, false), (false, true), (false, false)] {
        node.table.services[1].routes[0].h2c = h2c; // Whether `s.test` uses HTTP/2 to its task.
        node.apply().await;
        let (mut frames, body) = futures::channel::mpsc::channel(1);
        let request = Request::post("https://s.test/echo")
            .header("te", "trailers")
            .header("trailer", "grpc-status");
        let sending = client.send_request(request.body(StreamBody::new(body).boxed()).unwrap());
        let mut response = with_timeout(sending).await.unwrap();
        frames.send(Ok(Frame::data("hi".into()))).await.unwrap();
        let frame = with_timeout(response.frame()).await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), "hi");
        if has_trailers {
            let trailers =
                ["grpc-status", "x-real-ip"].map(|name| (name.parse().unwrap(), 0.into()));
            frames.send(Ok(Frame::trailers(HeaderMap::from_iter(trailers)))).await.unwrap();
        }
        drop(frames); // Ends the request's body.
        let rest = with_timeout(response.collect()).await.unwrap();
        // The proxy has removed the forged `x-real-ip`, so only `grpc-status` returns.
        assert_eq!(rest.trailers().map(HeaderMap::len), has_trailers.then_some(1));
        let large = "x".repeat(3 << 20); // Beyond all buffers and windows.
        let request = Request::post("https://s.test/echo").body(text_body(&large));
        let response = client.send_request(request.unwrap()).await.unwrap();
        assert_eq!(with_timeout(response.collect()).await.unwrap().to_bytes().len(), large.len());
    }
}

#[tokio::test]
async fn upload_outlasts_the_timeout() {
    let mut node = node!();
    node.change(|service| service.routes[0].timeout_ms = 2000).await;
    // One byte a second, for longer than the route's timeout, or than the idle timeout of 120 s.
    let length = short_or_long(4, 121);
    let mut stream =
        send(&format!("PUT / HTTP/1.0\nhost: a.test\ncontent-length: {length}\n\n")).await;
    let mut pace = tokio::time::interval(Duration::from_secs(1));
    for _ in 0..length {
        pace.tick().await;
        write(&mut stream, "x").await;
    }
    assert_has(&read_all(&mut stream).await, &format!(" {length} bytes"));
}

#[tokio::test]
async fn thousand_websockets_survive_hundred_changes() {
    let mut node = node!();
    let mut sockets = Vec::new();
    for _ in 0..1000 {
        sockets.push(open_websocket().await);
    }
    for number in 0..100 {
        node.table.services.push(service(&format!("{number}.test"), "", 1));
        node.change(|service| service.tasks = vec![task(number)]).await;
    }
    for socket in &mut sockets {
        assert_echoes(socket).await;
    }
}

#[tokio::test]
async fn endless_downloads_starve_no_other_connection() {
    let mut node = node!();
    let listener = TcpListener::bind("127.0.1.2:9").await.unwrap(); // The address of task 2.
    let mut endless = service("endless.test", "", 2);
    endless.routes[0].port = 9;
    endless.routes[0].compresses = true; // The proxy is then slower than the task and the client.
    node.table.services.push(endless);
    node.apply().await;
    // One for each thread of the proxy.
    for _ in 0..std::thread::available_parallelism().unwrap().get().min(16) {
        let mut client =
            send("GET / HTTP/1.1\nhost: endless.test\naccept-encoding: gzip\n\n").await;
        let (mut task, _) = listener.accept().await.unwrap();
        write(&mut task, "HTTP/1.1 200 OK\ncontent-type: text/plain\n\n").await;
        node.background.spawn(async move {
            let mut text = tokio::io::repeat(b'x');
            let mut sink = tokio::io::sink();
            // Both only end with the test.
            let _ = tokio::join!(copy(&mut text, &mut task), copy(&mut client, &mut sink));
        });
    }
    for _ in 0..20 {
        assert_has(&get("/", "").await, "1.1 200");
    }
}
