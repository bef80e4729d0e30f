//! An attribute that makes async functions return a boxed future. It serves traits, and large
//! functions that other crates call, whose body is then compiled only once.
//!
//! The crate async-trait gives each reference its own lifetime with a bound. Because of these
//! bounds, the compiler proves for every function again that everything behind `self` can be sent
//! to other threads, which took a third of the build of some crates. Here, all references of a
//! function share the lifetime of its future, which needs no bound.

use proc_macro::{Delimiter, Group, Ident, Span, TokenStream, TokenTree};

/// Changes an `async fn`, or each one of a trait or an implementation, to return a boxed future.
///
/// The functions must not have generic parameters.
#[proc_macro_attribute]
pub fn future(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut tokens: Vec<TokenTree> = item.into_iter().collect();
    // `async` at the top level means a single function. Otherwise the functions are in the braces.
    if tokens.iter().any(|token| is_word(token, "async")) {
        return box_functions(tokens.into_iter().collect());
    }
    if let Some(TokenTree::Group(body)) = tokens.last_mut() {
        *body = with_content(body, box_functions(body.stream()));
    }
    tokens.into_iter().collect()
}

/// Turns each `async fn f(x: &X) -> T` into `fn f<'future>(x: &'future X) -> Pin<Box<dyn Future>>`.
fn box_functions(items: TokenStream) -> TokenStream {
    let mut items = items.into_iter().peekable();
    let mut changed = TokenStream::new();
    while let Some(token) = items.next() {
        if !is_word(&token, "async") || !items.peek().is_some_and(|next| is_word(next, "fn")) {
            changed.extend([token]);
            continue;
        }
        // `async` is dropped. `fn`, the name, the new lifetime and the parameter list follow.
        changed.extend(items.by_ref().take(2));
        changed.extend(parse("<'future>"));
        changed.extend(items.next().map(|list| with_lifetime(list.into())));
        let mut output = TokenStream::new();
        let body_or_semicolon = loop {
            match items.next() {
                Some(TokenTree::Group(body)) if body.delimiter() == Delimiter::Brace => {
                    break boxed_body(&body);
                }
                Some(TokenTree::Punct(end)) if end.as_char() == ';' => break end.into(),
                Some(token) => output.extend([token]),
                None => return parse("compile_error!(\"a function without a body or `;`\");"),
            }
        };
        if output.is_empty() {
            output = parse("-> ()");
        }
        // The arrow consists of two tokens, which are skipped.
        let output = with_lifetime(output.into_iter().skip(2).collect());
        changed.extend(parse("-> ::core::pin::Pin<Box<dyn ::core::future::Future<Output ="));
        changed.extend(output);
        changed.extend(parse("> + ::core::marker::Send + 'future>>"));
        changed.extend([body_or_semicolon]);
    }
    changed
}

/// The body of a function that returns the future of `body`.
fn boxed_body(body: &Group) -> TokenTree {
    let mut future = parse("async move");
    future.extend([TokenTree::from(body.clone())]);
    let mut call = parse("Box::pin");
    call.extend([TokenTree::from(Group::new(Delimiter::Parenthesis, future))]);
    with_content(body, call).into()
}

/// Gives all references and `'_` the lifetime of the future.
fn with_lifetime(types: TokenStream) -> TokenStream {
    let mut types = types.into_iter().peekable();
    let mut changed = TokenStream::new();
    while let Some(token) = types.next() {
        match token {
            TokenTree::Group(group) => {
                let inner = with_lifetime(group.stream());
                changed.extend([TokenTree::from(with_content(&group, inner))]);
            }
            TokenTree::Punct(mark) if mark.as_char() == '&' => {
                changed.extend([TokenTree::from(mark)]);
                let has_lifetime =
                    matches!(types.peek(), Some(TokenTree::Punct(next)) if next.as_char() == '\'');
                if !has_lifetime {
                    changed.extend(parse("'future"));
                }
            }
            TokenTree::Punct(mark) if mark.as_char() == '\'' => {
                changed.extend([TokenTree::from(mark)]);
                if types.next_if(|next| is_word(next, "_")).is_some() {
                    let name = Ident::new("future", Span::call_site());
                    changed.extend([TokenTree::from(name)]);
                }
            }
            token => changed.extend([token]),
        }
    }
    changed
}

fn with_content(group: &Group, content: TokenStream) -> Group {
    let mut changed = Group::new(group.delimiter(), content);
    changed.set_span(group.span());
    changed
}

fn is_word(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if ident.to_string() == word)
}

fn parse(code: &str) -> TokenStream {
    code.parse().expect("the code consists of valid tokens")
}
