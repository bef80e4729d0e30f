//! Keeps the C library from loading the host's Name Service Switch (NSS) modules.
//!
//! A static glibc still loads the modules that `/etc/nsswitch.conf` names, such as `myhostname`,
//! and with them the C library of the host. If that is another version, the program crashes.
#![allow(unsafe_code, reason = "only glibc has this setting")]

/// Restricts lookups to the files in `/etc` and to DNS, which are part of the program since glibc
/// 2.34. This also turns off `nscd`. Must be called at the start of each program that looks up
/// names.
pub fn use_builtin_name_services() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        for (database, services) in [
            (c"hosts", c"files dns"),
            (c"services", c"files"),
            (c"passwd", c"files"),
            (c"group", c"files"),
        ] {
            // SAFETY: both are C strings that are never freed. The result is ignored, because the
            // call only fails for an unknown database or if memory is exhausted.
            unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        }
    }
}
