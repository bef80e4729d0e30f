//! Security of a real cluster: authorization of every RPC, malicious workers, man-in-the-middle
//! attacks, and floods.

mod caller;
mod clients;
mod developer;
mod flood;
mod network;
mod roles;
mod table;
mod worker;
