//! An attribute that makes async functions return a boxed future. It serves traits, and large
//! functions that other crates call, whose body is then compiled only once.
//!
//! It replaces the crate async-trait, which gives each reference its own lifetime with a bound.
//! Because of these bounds, the compiler proves for every function again that everything behind
//! `self` can be sent to other threads, which took a third of the build of some crates. Here, all
//! references of a function share the lifetime of its future, which needs no bound.

use proc_macro::{Delimiter, Group, Ident, Span, TokenStream, TokenTree};

/// Changes an `async fn`, or each one of a trait or an implementation, to return a boxed future.
///
/// The functions must not have generic parameters.
#[proc_macro_attribute]
pub fn future(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    box_item(item, "::core::marker::Send + 'future")
}

/// Like [`macro@future`], for a future that cannot be sent to another thread.
#[proc_macro_attribute]
pub fn local_future(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    box_item(item, "'future")
}

/// Gives an enum of subcommands the method `run`, which calls that of its variant. Each future is
/// boxed, so that a large command does not enlarge the others. `Host` and `Error` must be in scope.
#[proc_macro_attribute]
pub fn subcommands(_arguments: TokenStream, mut item: TokenStream) -> TokenStream {
    let tokens = Vec::from_iter(item.clone());
    let [.., name, TokenTree::Group(body)] = &tokens[..] else {
        return parse("compile_error!(\"this is no enum\");");
    };
    // Attributes and fields are groups, so each word names a variant.
    let variants = body.stream().into_iter().filter(|token| matches!(token, TokenTree::Ident(_)));
    let arms =
        variants.map(|name| format!("Self::{name}(command) => Box::pin(command.run(host)),"));
    item.extend(parse(&format!(
        "#[allow(unreachable_pub)] impl {name} {{ pub fn run(self, host: &Host) \
         -> ::core::pin::Pin<Box<dyn Future<Output = Result<(), Error>> + '_>> {{ match self {{ {} }} }} }}",
        String::from_iter(arms)
    )));
    item
}

fn box_item(item: TokenStream, bounds: &str) -> TokenStream {
    let mut tokens: Vec<TokenTree> = item.into_iter().collect();
    // `async` at the top level means a single function. Otherwise the functions are in the braces.
    if tokens.iter().any(|token| is_word(token, "async")) {
        return box_functions(tokens.into_iter().collect(), bounds);
    }
    if let Some(TokenTree::Group(body)) = tokens.last_mut() {
        *body = with_content(body, box_functions(body.stream(), bounds));
    }
    tokens.into_iter().collect()
}

/// Turns each `async fn f(x: &X) -> T` into
/// `fn f<'future>(x: &'future X) -> Pin<Box<dyn Future<Output = T> + BOUNDS>>`.
fn box_functions(items: TokenStream, bounds: &str) -> TokenStream {
    let mut items = items.into_iter().peekable();
    let mut rewritten = TokenStream::new();
    while let Some(token) = items.next() {
        if !is_word(&token, "async") || !items.peek().is_some_and(|next| is_word(next, "fn")) {
            rewritten.extend([token]);
            continue;
        }
        // `async` is dropped. `fn`, the name, the new lifetime and the parameter list follow.
        rewritten.extend(items.by_ref().take(2));
        rewritten.extend(parse("<'future>"));
        rewritten.extend(items.next().map(|parameters| with_lifetime(parameters.into())));
        let mut arrow_and_type = TokenStream::new();
        let body_or_semicolon = loop {
            match items.next() {
                Some(TokenTree::Group(body)) if body.delimiter() == Delimiter::Brace => {
                    break boxed_body(&body);
                }
                Some(token) if is_punctuation(&token, ';') => break token,
                Some(token) => arrow_and_type.extend([token]),
                None => return parse("compile_error!(\"a function without a body or `;`\");"),
            }
        };
        let return_type = if arrow_and_type.is_empty() {
            parse("()")
        } else {
            // The arrow consists of two tokens.
            with_lifetime(arrow_and_type.into_iter().skip(2).collect())
        };
        rewritten.extend(parse("-> ::core::pin::Pin<Box<dyn ::core::future::Future<Output ="));
        rewritten.extend(return_type);
        rewritten.extend(parse(&format!("> + {bounds}>>")));
        rewritten.extend([body_or_semicolon]);
    }
    rewritten
}

/// Turns `{ body }` into `{ Box::pin(async move { body }) }`.
fn boxed_body(body: &Group) -> TokenTree {
    let mut future = parse("async move");
    future.extend([TokenTree::from(body.clone())]);
    let mut call = parse("Box::pin");
    call.extend([TokenTree::from(Group::new(Delimiter::Parenthesis, future))]);
    with_content(body, call).into()
}

/// Puts the lifetime of the future on references without a lifetime, and in the place of `'_`.
fn with_lifetime(types: TokenStream) -> TokenStream {
    let mut types = types.into_iter().peekable();
    let mut rewritten = TokenStream::new();
    while let Some(token) = types.next() {
        match token {
            TokenTree::Group(group) => {
                let inner = with_lifetime(group.stream());
                rewritten.extend([TokenTree::from(with_content(&group, inner))]);
            }
            token if is_punctuation(&token, '&') => {
                rewritten.extend([token]);
                if !types.peek().is_some_and(|next| is_punctuation(next, '\'')) {
                    rewritten.extend(parse("'future"));
                }
            }
            token if is_punctuation(&token, '\'') => {
                rewritten.extend([token]);
                if types.next_if(|next| is_word(next, "_")).is_some() {
                    let name = Ident::new("future", Span::call_site());
                    rewritten.extend([TokenTree::from(name)]);
                }
            }
            token => rewritten.extend([token]),
        }
    }
    rewritten
}

/// Replaces the content of a group. It keeps its delimiter, and its span for error messages.
fn with_content(group: &Group, content: TokenStream) -> Group {
    let mut rewritten = Group::new(group.delimiter(), content);
    rewritten.set_span(group.span());
    rewritten
}

fn is_word(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if ident.to_string() == word)
}

fn is_punctuation(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punctuation) if punctuation.as_char() == character)
}

fn parse(code: &str) -> TokenStream {
    code.parse().expect("the code consists of valid tokens")
}
