//! Attributes that shorten the build of async code. This crate is a part of Althing, and not for
//! direct use.

mod function;
mod trait_methods;

use proc_macro::TokenStream;
use quote::format_ident;
use syn::{Error, Expr, FnArg, Pat, Signature, parse_macro_input, parse_quote};

/// Compiles the body of an `async fn` once, in its own crate.
///
/// The compiler treats an async body as inline code: each crate that awaits it compiles it again,
/// with all that it awaits. With this attribute the function keeps its signature, and awaits a box
/// that an ordinary function returns. A call then costs one allocation, so leave the attribute off
/// the path of each message. The future must be `Send`, and is not `Sync`.
///
/// ```
/// use althing_macros::compile_once;
///
/// struct Buffer(Vec<u8>);
///
/// impl Buffer {
///     #[compile_once]
///     async fn append(&mut self, text: &str) {
///         let large = [0; 4096];
///         std::future::ready(()).await;
///         self.0.extend(text.bytes().chain(large));
///     }
/// }
///
/// // The state of the body is no part of the caller's future.
/// assert!(size_of_val(&Buffer(Vec::new()).append("text")) < 100);
/// ```
///
/// A generic function is refused, because its callers compile it in any case:
///
/// ```compile_fail
/// #[althing_macros::compile_once]
/// async fn greet(name: impl Send + 'static) {}
/// ```
#[proc_macro_attribute]
pub fn compile_once(_: TokenStream, item: TokenStream) -> TokenStream {
    let expanded = function::expand(parse_macro_input!(item));
    expanded.unwrap_or_else(Error::into_compile_error).into()
}

/// Spares the compiler most of its work on an `#[async_trait]` block. Put it below that attribute.
///
/// `async_trait` gives each method bounds on its lifetimes. Under such bounds, the compiler forgets
/// which types are `Send`, and walks through all of a driver's types again for each method
/// (rust-lang/rust#157595). This attribute moves the bodies to inherent methods without bounds. A
/// call costs no further allocation. The type must be of this crate.
///
/// ```
/// use althing_macros::prove_send_once;
/// use async_trait::async_trait;
///
/// #[async_trait]
/// trait Append {
///     async fn append(&mut self, text: &str, times: usize) -> usize;
/// }
///
/// struct Buffer(String);
///
/// #[async_trait]
/// #[prove_send_once]
/// impl Append for Buffer {
///     async fn append(&mut self, text: &str, times: usize) -> usize {
///         self.0 += &text.repeat(times);
///         self.0.len()
///     }
/// }
///
/// let mut buffer = Buffer("a".to_owned());
/// let mut context = std::task::Context::from_waker(std::task::Waker::noop());
/// assert_eq!(buffer.append("bc", 2).as_mut().poll(&mut context), 5.into());
/// ```
///
/// The other order of the attributes would have no effect, so it is refused:
///
/// ```compile_fail
/// #[async_trait::async_trait]
/// trait Idle {
///     async fn idle(&self);
/// }
///
/// struct Sleeper;
///
/// #[althing_macros::prove_send_once]
/// #[async_trait::async_trait]
/// impl Idle for Sleeper {
///     async fn idle(&self) {}
/// }
/// ```
#[proc_macro_attribute]
pub fn prove_send_once(_: TokenStream, item: TokenStream) -> TokenStream {
    let expanded = trait_methods::expand(parse_macro_input!(item));
    expanded.unwrap_or_else(Error::into_compile_error).into()
}

/// Replaces each pattern of the signature with a plain name, and returns the names.
fn name_arguments(signature: &mut Signature) -> Vec<Expr> {
    let name = |(position, argument): (usize, &mut FnArg)| match argument {
        FnArg::Receiver(receiver) => {
            receiver.mutability = None;
            let name = receiver.self_token;
            parse_quote!(#name)
        }
        FnArg::Typed(typed) => {
            let name = match &*typed.pat {
                Pat::Ident(binding) => binding.ident.clone(),
                _ => format_ident!("argument_{position}"),
            };
            *typed.pat = parse_quote!(#name);
            parse_quote!(#name)
        }
    };
    signature.inputs.iter_mut().enumerate().map(name).collect()
}
