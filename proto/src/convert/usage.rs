//! Conversions of the usage of machines and services.

use types::usage::{Fill, MachineCounters, MachineUsage, ServiceUsage, UsageSample};

use super::message::messages;
use crate::containers;

messages! {
    default Fill = containers::Fill { used_bytes, total_bytes }
    default MachineCounters = containers::MachineCounters {
        cpus, busy_ticks, total_ticks, memory, disk,
    }
    default MachineUsage = containers::MachineUsage { milli_cpus, total_milli_cpus, memory, disk }
    default ServiceUsage = containers::ServiceUsage { cpu_millis, memory_bytes, requests, errors }
    default UsageSample = containers::UsageSample { time, elapsed, machine, services }
}
