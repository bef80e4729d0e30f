//! Tests that download large clients or take minutes.

mod containers;
