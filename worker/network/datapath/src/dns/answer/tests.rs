//! Responses to valid and invalid packets.

use datapath_client::{Forwarding, NetworkRecords, RecordSet, TaskRecord};
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;
use types::NetworkId;

use super::*;

const QUERY_ID: u16 = 4711;

fn task(service: &str, index: u16) -> TaskRecord {
    let [high, low] = index.to_be_bytes();
    let addresses = vec![IpAddr::from([10, 1, high, low])];
    let names = vec![format!("{service}.{index}")];
    TaskRecord { names, addresses, node: None, is_serving: true }
}

fn zone() -> Zone {
    zone_with_many_tasks(2)
}

/// Creates a zone in which the service `many` has `task_count` tasks. `web` has a virtual IP and
/// two tasks, `dual` has virtual IPs of both families, and `none` has no address.
fn zone_with_many_tasks(task_count: u16) -> Zone {
    let service = |name: &str, virtual_ips: Vec<IpAddr>, tasks: u16| RecordSet {
        owner: format!("id-of-{name}"),
        version: 1,
        names: vec![name.to_owned()],
        virtual_ips,
        tasks: (0..tasks).map(|index| task(name, index)).collect(),
    };
    let mut zone = Zone::default();
    zone.insert_records(NetworkRecords {
        network: NetworkId::from_number(1),
        name: String::from("front"),
        sets: vec![
            service("web", vec![[10, 0, 0, 1].into()], 2),
            service("dual", vec![[10, 0, 0, 2].into(), "fd00::2".parse().unwrap()], 0),
            service("many", vec![], task_count),
            service("none", vec![], 0),
        ],
    });
    zone
}

fn view() -> SandboxView {
    SandboxView { networks: vec![NetworkId::from_number(1)], ..SandboxView::default() }
}

fn new_query(name: &str, record_type: RecordType) -> Message {
    let mut message = Message::new(QUERY_ID, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name::parse(name).unwrap(), record_type));
    message
}

fn answer_packet(view: &SandboxView, packet: &[u8]) -> Outcome {
    answer(packet, Transport::Udp, "client", view, &zone(), &mut StdRng::seed_from_u64(1))
}

fn outcome_for(view: &SandboxView, query: &Message) -> Outcome {
    answer_packet(view, &query.to_vec().unwrap())
}

fn parse_reply(outcome: Outcome) -> Message {
    match outcome {
        Outcome::Reply(bytes) => Message::from_vec(&bytes).unwrap(),
        Outcome::Forward | Outcome::Ignore => panic!("{outcome:?}"),
    }
}

fn reply_for(name: &str, record_type: RecordType) -> Message {
    parse_reply(outcome_for(&view(), &new_query(name, record_type)))
}

fn record_texts(message: &Message) -> Vec<String> {
    message.answers.iter().map(|record| record.data.to_string()).collect()
}

#[test]
fn known_names_are_answered() {
    let reply = reply_for("WEB", RecordType::A);
    assert_eq!(reply.metadata.id, QUERY_ID);
    assert_eq!(reply.metadata.response_code, ResponseCode::NoError);
    assert!(reply.metadata.recursion_available && reply.metadata.recursion_desired);
    assert!(reply.metadata.authoritative && !reply.metadata.truncation);
    assert_eq!(record_texts(&reply), ["10.0.0.1"]);
    assert_eq!(reply.answers[0].ttl, VIRTUAL_TTL_SECS);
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
        assert!(reply.answers.is_empty(), "{name}");
    }
}

#[test]
fn other_names_are_forwarded() {
    for name in ["example.org", "webx", "web.back", "9.9.9.10.in-addr.arpa"] {
        let query = new_query(name, RecordType::A);
        assert_eq!(outcome_for(&view(), &query), Outcome::Forward, "{name}");
    }
    let without_networks = SandboxView::default();
    let web = new_query("web", RecordType::A);
    assert_eq!(outcome_for(&without_networks, &web), Outcome::Forward);
}

#[test]
fn unknown_single_labels_can_be_kept_from_forwarding() {
    let keeps_labels = SandboxView {
        forwarding: Forwarding { keeps_single_labels: true, ..Forwarding::default() },
        ..view()
    };
    let resolve = |name| outcome_for(&keeps_labels, &new_query(name, RecordType::A));
    assert_eq!(parse_reply(resolve("other")).metadata.response_code, ResponseCode::NXDomain);
    assert_eq!(resolve("other.example"), Outcome::Forward);
    assert_eq!(record_texts(&parse_reply(resolve("web"))), ["10.0.0.1"]);
}

#[test]
fn long_responses_are_truncated_to_client_limit() {
    let mut query = new_query("many", RecordType::A);
    let task_count = 1000;
    let zone = zone_with_many_tasks(task_count);
    let length_and_reply = |query: &Message, transport| {
        let packet = query.to_vec().unwrap();
        let mut random = StdRng::seed_from_u64(1);
        match answer(&packet, transport, "client", &view(), &zone, &mut random) {
            Outcome::Reply(bytes) => (bytes.len(), Message::from_vec(&bytes).unwrap()),
            other => panic!("{other:?}"),
        }
    };
    let (length, reply) = length_and_reply(&query, Transport::Udp);
    // An address record takes 16 bytes, so more than 25 of them show that the space is used.
    assert!(length <= 512 && reply.answers.len() > 25, "{length} bytes without EDNS: {reply:?}");
    assert!(reply.metadata.truncation);
    let announced_bytes = 1232;
    let mut edns = Edns::new();
    edns.set_max_payload(announced_bytes);
    query.set_edns(edns);
    let (length, reply) = length_and_reply(&query, Transport::Udp);
    assert!((1000..=usize::from(announced_bytes)).contains(&length), "{length} bytes");
    assert!(reply.metadata.truncation && reply.edns.is_some());
    let (_, reply) = length_and_reply(&query, Transport::Tcp);
    assert!(!reply.metadata.truncation);
    assert_eq!(reply.answers.len(), usize::from(task_count));
}

#[test]
fn addresses_are_shuffled() {
    let mut random = StdRng::seed_from_u64(3);
    let packet = new_query("tasks.web", RecordType::A).to_vec().unwrap();
    let mut first_counts = std::collections::HashMap::new();
    for _ in 0..1000 {
        let outcome = answer(&packet, Transport::Udp, "client", &view(), &zone(), &mut random);
        *first_counts.entry(record_texts(&parse_reply(outcome))[0].clone()).or_insert(0) += 1;
    }
    // Each of the two addresses comes first about half of the time.
    assert_eq!(first_counts.len(), 2);
    assert!(first_counts.values().all(|count| (400..600).contains(count)), "{first_counts:?}");
}

#[test]
fn invalid_queries_are_rejected_or_ignored() {
    let answer_changed = |change: &dyn Fn(&mut Message)| {
        let mut query = new_query("web", RecordType::A);
        change(&mut query);
        outcome_for(&view(), &query)
    };
    let response = answer_changed(&|query| query.metadata.message_type = MessageType::Response);
    assert_eq!(response, Outcome::Ignore);
    let update = answer_changed(&|query| query.metadata.op_code = OpCode::Update);
    assert_eq!(parse_reply(update).metadata.response_code, ResponseCode::NotImp);
    let two_questions = answer_changed(&|query| {
        let again = query.queries[0].clone();
        query.add_query(again);
    });
    assert_eq!(parse_reply(two_questions).metadata.response_code, ResponseCode::FormErr);
    let no_question = answer_changed(&|query| query.queries.clear());
    assert_eq!(parse_reply(no_question).metadata.response_code, ResponseCode::FormErr);
    let future_edns = answer_changed(&|query| {
        let mut edns = Edns::new();
        edns.set_version(1);
        query.set_edns(edns);
    });
    // BADVERS shares its number with BADSIG, as which it is decoded.
    let code = u16::from(parse_reply(future_edns).metadata.response_code);
    assert_eq!(code, u16::from(ResponseCode::BADVERS));
    let packet = new_query("web", RecordType::A).to_vec().unwrap();
    // The header has 12 bytes: 20 bytes end within the question, and 5 within the header.
    let Outcome::Reply(header) = answer_packet(&view(), &packet[..20]) else { panic!("no reply") };
    assert_eq!(header[..2], QUERY_ID.to_be_bytes());
    assert_eq!(header[3] & 0xf, ResponseCode::FormErr.low());
    assert_eq!(answer_packet(&view(), &packet[..5]), Outcome::Ignore);
}

#[test]
fn error_response_contains_the_question() {
    let packet = new_query("example.org", RecordType::A).to_vec().unwrap();
    let reply = parse_reply(server_failure(&packet));
    assert_eq!(reply.metadata.response_code, ResponseCode::ServFail);
    assert_eq!(reply.queries[0].name().to_string(), "example.org.");
}

proptest! {
    #[test]
    fn random_bytes_never_panic(packet in prop::collection::vec(any::<u8>(), 0..600)) {
        if answer_packet(&view(), &packet) == Outcome::Forward {
            drop(server_failure(&packet));
        }
    }

    #[test]
    fn damaged_queries_never_panic(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut query = new_query("tasks.web.front", RecordType::A);
        query.set_edns(Edns::new());
        let mut packet = query.to_vec().unwrap();
        for (position, byte) in changes {
            *position.get_mut(&mut packet) = byte;
        }
        packet.truncate(cut.index(packet.len() + 1));
        match answer_packet(&view(), &packet) {
            Outcome::Reply(reply) => {
                prop_assert!(reply.len() <= UDP_BYTES_MAX);
                prop_assert_eq!(&reply[..2], &packet[..2]);
            }
            Outcome::Forward => drop(server_failure(&packet)),
            Outcome::Ignore => {}
        }
    }
}
