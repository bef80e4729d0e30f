#![no_main]
//! libFuzzer's entry to the target `proxy_response`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::run("proxy_response", data));
