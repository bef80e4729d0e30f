//! Notifications: [`Schedule`] decides which findings are announced and when, and [`Webhook`] sends
//! the messages. The control API supplies the findings, and stores what the receiver knows.

mod schedule;
mod through_proxies;
mod webhook;

pub use schedule::{Message, Observation, Patience, Schedule, Source};
pub use through_proxies::ThroughProxies;
pub use webhook::Webhook;
