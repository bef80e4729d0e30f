//! Applies the macro to several forms of signatures: patterns, `mut`, `'_` and default bodies.

use std::borrow::Cow;
use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

#[swarm_boxed::future]
trait Greeter: Sync {
    /// This comment is test input: the macro must accept one before a function.
    async fn greet(&self, digits: &str, pair: (u8, u8)) -> Result<String, std::num::ParseIntError>;

    // This default body never runs. It only has to compile, with a `mut` and a `_` parameter.
    async fn count(&mut self, mut number: usize, _: Cow<'_, str>) {
        number += 1;
        assert!(number > 0);
    }

    async fn name(&self) -> &str {
        self.greeting()
    }

    fn greeting(&self) -> &str;
}

struct Polite {
    greeting: String,
    total: usize,
}

#[swarm_boxed::future]
impl Greeter for Polite {
    async fn greet(
        &self,
        digits: &str,
        (first, _): (u8, u8),
    ) -> Result<String, std::num::ParseIntError> {
        let number: u8 = digits.parse()?;
        Ok(format!("{} {}", self.greeting, number + first))
    }

    async fn count(&mut self, number: usize, text: Cow<'_, str>) {
        self.total += number + text.len();
    }

    fn greeting(&self) -> &str {
        &self.greeting
    }
}

/// Returns the result of a future that is ready at its first poll.
fn poll_once<T>(future: impl Future<Output = T> + Send) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("the future waits"),
    }
}

#[test]
fn functions_return_a_boxed_future() {
    let mut polite = Polite { greeting: "hello".to_owned(), total: 1 };
    let greeter: &mut (dyn Greeter + Send) = &mut polite;
    // `count` adds its number and the length of its text, which can be borrowed or owned.
    poll_once(greeter.count(2, "abc".into()));
    poll_once(greeter.count(2, String::from("abc").into()));
    // `greet` adds the first number of the pair to the number in its text.
    assert_eq!(poll_once(greeter.greet("7", (1, 2))).as_deref(), Ok("hello 8"));
    assert!(poll_once(greeter.greet("x", (1, 2))).is_err());
    assert_eq!(poll_once(greeter.name()), "hello");
    assert_eq!(polite.total, 11);
}
