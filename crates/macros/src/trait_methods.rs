//! Moves the bodies of the methods that `async_trait` has expanded to an inherent block.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::visit_mut::VisitMut;
use syn::{Error, Generics, ImplItem, ImplItemFn, ItemImpl, Lifetime, Result, parse_quote};

use crate::name_arguments;

/// Returns the trait's block, whose async methods only forward, and the block with their bodies.
pub(crate) fn expand(mut block: ItemImpl) -> Result<TokenStream> {
    let mut bodies = Vec::new();
    for item in &mut block.items {
        if let ImplItem::Fn(method) = item
            && method.sig.generics.lifetimes().any(|name| name.lifetime.ident == "async_trait")
        {
            bodies.push(take_body(method));
        }
    }
    if bodies.is_empty() {
        let message = "`prove_send_once` needs async methods, and `#[async_trait]` above it";
        return Err(Error::new_spanned(&block.self_ty, message));
    }

    let (parameters, _, bounds) = block.generics.split_for_impl();
    let owner = &block.self_ty;
    Ok(quote!(#block impl #parameters #owner #bounds { #(#bodies)* }))
}

/// Returns a copy of `method` with a single lifetime, and makes `method` call that copy.
fn take_body(method: &mut ImplItemFn) -> ImplItemFn {
    let name = format_ident!("{}_future", method.sig.ident);
    let mut copy = method.clone();
    copy.sig.ident = name.clone();
    copy.attrs.push(parse_quote!(#[allow(clippy::needless_lifetimes)]));

    let generics = std::mem::take(&mut copy.sig.generics);
    MergeLifetimes(&generics).visit_impl_item_fn_mut(&mut copy);
    copy.sig.generics = parse_quote!(<'async_trait>);

    let arguments = name_arguments(&mut method.sig);
    method.block = parse_quote!({ Self::#name(#(#arguments),*) });
    copy
}

/// Writes `'async_trait` for each of these lifetimes. All others outlive it.
struct MergeLifetimes<'a>(&'a Generics);

impl VisitMut for MergeLifetimes<'_> {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if self.0.lifetimes().any(|own| own.lifetime == *lifetime) {
            *lifetime = parse_quote!('async_trait);
        }
    }
}
