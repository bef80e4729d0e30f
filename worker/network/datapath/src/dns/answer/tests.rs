//! Responses to valid and invalid packets.

use datapath_client::{Forwarding, NetworkRecords, RecordSet, TaskRecord};
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;
use types::NetworkId;

use super::*;

fn task(name: &str, addresses: Vec<IpAddr>) -> TaskRecord {
    TaskRecord { names: vec![name.to_owned()], addresses, node: None, is_serving: true }
}

fn zone() -> Zone {
    zone_with(2)
}

/// Creates a zone in which the service `many` has `count` tasks. `web` has a virtual IP and two
/// tasks, `dual` has virtual IPs of both families, and `none` has no address.
fn zone_with(count: u16) -> Zone {
    let set = |owner: &str, name: &str, virtual_ips: Vec<IpAddr>, tasks| RecordSet {
        owner: owner.to_owned(),
        version: 1,
        names: vec![name.to_owned()],
        virtual_ips,
        tasks,
    };
    let tasks = |count: u16| {
        let address = |i: u16| IpAddr::from([10, 1, (i >> 8) as u8, i as u8]);
        (0..count).map(|i| task(&format!("many.{i}"), vec![address(i)])).collect()
    };
    let mut zone = Zone::default();
    zone.set(NetworkRecords {
        network: NetworkId::from_number(1),
        name: String::from("front"),
        sets: vec![
            set("1", "web", vec![[10, 0, 0, 1].into()], tasks(2)),
            set("2", "dual", vec![[10, 0, 0, 2].into(), "fd00::2".parse().unwrap()], vec![]),
            set("3", "many", vec![], tasks(count)),
            set("4", "none", vec![], vec![]),
        ],
    });
    zone
}

fn view() -> SandboxView {
    SandboxView { networks: vec![NetworkId::from_number(1)], ..SandboxView::default() }
}

fn query(name: &str, record_type: RecordType) -> Message {
    let mut message = Message::new(4711, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name::parse(name).unwrap(), record_type));
    message
}

fn outcome_for(view: &SandboxView, query: &Message, transport: Transport) -> Outcome {
    let mut random = StdRng::seed_from_u64(1);
    let packet = query.to_vec().unwrap();
    answer(&packet, transport, view, &zone(), &mut random)
}

fn reply(outcome: Outcome) -> Message {
    match outcome {
        Outcome::Reply(bytes) => Message::from_vec(&bytes).unwrap(),
        Outcome::Forward | Outcome::Ignore => panic!("{outcome:?}"),
    }
}

fn reply_for(name: &str, record_type: RecordType) -> Message {
    reply(outcome_for(&view(), &query(name, record_type), Transport::Udp))
}

fn record_texts(message: &Message) -> Vec<String> {
    message.answers.iter().map(|record| record.data.to_string()).collect()
}

#[test]
fn known_names_are_answered() {
    let reply = reply_for("WEB", RecordType::A);
    assert_eq!(reply.metadata.id, 4711);
    assert_eq!(reply.metadata.response_code, ResponseCode::NoError);
    assert!(reply.metadata.recursion_available && reply.metadata.recursion_desired);
    assert!(reply.metadata.authoritative && !reply.metadata.truncation);
    assert_eq!(record_texts(&reply), ["10.0.0.1"]);
    assert_eq!(reply.answers[0].ttl, VIRTUAL_TTL);
    // Some clients check that the case is unchanged.
    assert_eq!(reply.answers[0].name.to_string(), "WEB.");
    assert_eq!(reply_for("tasks.web", RecordType::A).answers[0].ttl, TASK_DNS_TTL_SECS);
    assert_eq!(record_texts(&reply_for("dual", RecordType::AAAA)), ["fd00::2"]);
    assert_eq!(reply_for("dual.front", RecordType::ANY).answers.len(), 2);
    let pointer = reply_for("1.0.0.10.in-addr.arpa", RecordType::PTR);
    assert_eq!(record_texts(&pointer), ["web.front."]);
}

#[test]
fn missing_record_type_is_not_nxdomain() {
    for (name, record_type) in [
        ("web", RecordType::AAAA),
        ("web", RecordType::MX),
        ("none", RecordType::A),
        ("1.0.0.10.in-addr.arpa", RecordType::A),
    ] {
        let reply = reply_for(name, record_type);
        assert_eq!(reply.metadata.response_code, ResponseCode::NoError, "{name}");
        assert_eq!(record_texts(&reply), [""; 0], "{name}");
    }
}

#[test]
fn other_names_are_forwarded() {
    for name in ["example.org", "webx", "web.back", "9.9.9.10.in-addr.arpa"] {
        let query = query(name, RecordType::A);
        assert_eq!(outcome_for(&view(), &query, Transport::Udp), Outcome::Forward, "{name}");
    }
    let without_networks = SandboxView::default();
    let web = query("web", RecordType::A);
    assert_eq!(outcome_for(&without_networks, &web, Transport::Udp), Outcome::Forward);
}

#[test]
fn single_labels_are_forwarded_only_if_enabled() {
    let searching = SandboxView {
        forwarding: Forwarding { keeps_single_labels: true, ..Forwarding::default() },
        ..view()
    };
    let resolve = |name| outcome_for(&searching, &query(name, RecordType::A), Transport::Udp);
    assert_eq!(reply(resolve("other")).metadata.response_code, ResponseCode::NXDomain);
    assert_eq!(resolve("other.example"), Outcome::Forward);
    assert_eq!(record_texts(&reply(resolve("web"))), ["10.0.0.1"]);
}

#[test]
fn long_responses_are_truncated_to_client_limit() {
    let mut query = query("many", RecordType::A);
    let zone = zone_with(1000);
    let length_and_reply = |query: &Message, transport| {
        let packet = query.to_vec().unwrap();
        let mut random = StdRng::seed_from_u64(1);
        match answer(&packet, transport, &view(), &zone, &mut random) {
            Outcome::Reply(bytes) => (bytes.len(), Message::from_vec(&bytes).unwrap()),
            other => panic!("{other:?}"),
        }
    };
    let (length, reply) = length_and_reply(&query, Transport::Udp);
    // An address record takes 16 bytes, so more than 25 of them show that the space is used.
    assert!(length <= 512 && reply.metadata.truncation && reply.answers.len() > 25);
    let mut edns = Edns::new();
    edns.set_max_payload(1232);
    query.set_edns(edns);
    let (length, reply) = length_and_reply(&query, Transport::Udp);
    assert!((1000..=1232).contains(&length), "{length}");
    assert!(reply.metadata.truncation && reply.edns.is_some());
    let (_, reply) = length_and_reply(&query, Transport::Tcp);
    assert!(!reply.metadata.truncation);
    assert_eq!(reply.answers.len(), 1000);
}

#[test]
fn addresses_are_rotated() {
    let mut random = StdRng::seed_from_u64(3);
    let packet = query("tasks.web", RecordType::A).to_vec().unwrap();
    let mut times_first = std::collections::HashMap::new();
    for _ in 0..1000 {
        let outcome = answer(&packet, Transport::Udp, &view(), &zone(), &mut random);
        *times_first.entry(record_texts(&reply(outcome))[0].clone()).or_insert(0) += 1;
    }
    // Each of the two addresses comes first about half of the time.
    assert!(times_first.len() == 2 && times_first.values().all(|count| (400..600).contains(count)));
}

#[test]
fn invalid_queries_are_rejected_or_ignored() {
    let answer_changed = |change: &dyn Fn(&mut Message)| {
        let mut query = query("web", RecordType::A);
        change(&mut query);
        outcome_for(&view(), &query, Transport::Udp)
    };
    let response = answer_changed(&|query| query.metadata.message_type = MessageType::Response);
    assert_eq!(response, Outcome::Ignore);
    let update = answer_changed(&|query| query.metadata.op_code = OpCode::Update);
    assert_eq!(reply(update).metadata.response_code, ResponseCode::NotImp);
    let two_questions = answer_changed(&|query| {
        let again = query.queries[0].clone();
        query.add_query(again);
    });
    assert_eq!(reply(two_questions).metadata.response_code, ResponseCode::FormErr);
    let no_question = answer_changed(&|query| query.queries.clear());
    assert_eq!(reply(no_question).metadata.response_code, ResponseCode::FormErr);
    let future_edns = answer_changed(&|query| {
        let mut edns = Edns::new();
        edns.set_version(1);
        query.set_edns(edns);
    });
    let code = u16::from(reply(future_edns).metadata.response_code);
    assert_eq!(code, u16::from(ResponseCode::BADVERS));
    let packet = query("web", RecordType::A).to_vec().unwrap();
    let mut random = StdRng::seed_from_u64(1);
    // The header has 12 bytes: 20 bytes end within the question, and 5 within the header.
    let truncated = answer(&packet[..20], Transport::Udp, &view(), &zone(), &mut random);
    let Outcome::Reply(truncated) = truncated else { panic!() };
    // The reply repeats the ID of the query, and has the response code 1 (FORMERR).
    assert_eq!((&truncated[..2], truncated[3] & 0xf), (&packet[..2], 1));
    let short = answer(&packet[..5], Transport::Udp, &view(), &zone(), &mut random);
    assert_eq!(short, Outcome::Ignore);
}

#[test]
fn error_response_contains_the_question() {
    let packet = query("example.org", RecordType::A).to_vec().unwrap();
    let reply = reply(failure(&packet));
    assert_eq!(reply.metadata.response_code, ResponseCode::ServFail);
    assert_eq!(reply.queries[0].name().to_string(), "example.org.");
}

proptest! {
    #[test]
    fn random_bytes_never_panic(packet in prop::collection::vec(any::<u8>(), 0..600)) {
        let mut random = StdRng::seed_from_u64(1);
        let outcome = answer(&packet, Transport::Udp, &view(), &zone(), &mut random);
        if outcome == Outcome::Forward {
            drop(failure(&packet));
        }
    }

    #[test]
    fn damaged_queries_never_panic(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut query = query("tasks.web.front", RecordType::A);
        query.set_edns(Edns::new());
        let mut packet = query.to_vec().unwrap();
        for (at, byte) in changes {
            let at = at.index(packet.len());
            packet[at] = byte;
        }
        packet.truncate(cut.index(packet.len() + 1));
        let mut random = StdRng::seed_from_u64(1);
        match answer(&packet, Transport::Udp, &view(), &zone(), &mut random) {
            Outcome::Reply(reply) => {
                prop_assert!(reply.len() <= UDP_BYTES_MAX);
                prop_assert_eq!(&reply[..2], &packet[..2]);
            }
            Outcome::Forward => drop(failure(&packet)),
            Outcome::Ignore => {}
        }
    }
}
