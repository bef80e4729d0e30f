//! The C library keeps freed memory unless it lies at the end of the heap.
#![allow(unsafe_code, reason = "only glibc has this call")]

/// Gives the free parts of the heap back to the system.
pub fn trim_heap() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}
