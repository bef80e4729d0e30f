//! Traits with async functions.

use std::borrow::Cow;
use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

#[swarm_boxed::future]
trait Greeter: Sync {
    /// Documentation stays.
    async fn greet(&self, name: &str, pair: (u8, u8)) -> Result<String, std::num::ParseIntError>;

    async fn count(&mut self, mut number: usize, _: Cow<'_, str>) {
        number += 1;
        assert!(number > 0);
    }

    async fn name(&self) -> &str {
        self.plain()
    }

    fn plain(&self) -> &str;
}

struct Polite(String, usize);

#[swarm_boxed::future]
impl Greeter for Polite {
    async fn greet(
        &self,
        name: &str,
        (first, _): (u8, u8),
    ) -> Result<String, std::num::ParseIntError> {
        let number: u8 = name.parse()?;
        Ok(format!("{} {}", self.0, number + first))
    }

    async fn count(&mut self, number: usize, text: Cow<'_, str>) {
        self.1 += number + text.len();
    }

    fn plain(&self) -> &str {
        &self.0
    }
}

/// The result of a future that does not wait.
fn now<T>(future: impl Future<Output = T> + Send) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("the future waits"),
    }
}

#[test]
fn functions_return_a_boxed_future() {
    let mut greeter: Box<dyn Greeter + Send> = Box::new(Polite("hello".to_owned(), 1));
    now(greeter.count(2, "abc".into()));
    now(greeter.count(2, String::from("abc").into()));
    assert_eq!(now(greeter.greet("7", (1, 2))).as_deref(), Ok("hello 8"));
    assert!(now(greeter.greet("x", (1, 2))).is_err());
    assert_eq!(now(greeter.name()), "hello");
}
