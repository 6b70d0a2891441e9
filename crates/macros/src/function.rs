//! Puts the body of an `async fn` behind a box.

use proc_macro2::TokenStream;
use quote::{ToTokens as _, format_ident, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{
    Error, ItemFn, Lifetime, ParenthesizedGenericArguments, ReceiverKind, Result, ReturnType,
    Signature, TypeReference, Visibility, parse_quote,
};

use crate::name_arguments;

/// Returns three functions: the public one, the one that boxes, and the one with the body.
pub(crate) fn expand(function: ItemFn) -> Result<TokenStream> {
    let Signature { asyncness, generics, inputs, .. } = &function.sig;
    let is_generic = !generics.params.is_empty() || has_word(inputs, "impl");
    if is_generic || asyncness.is_none() {
        let message = "`compile_once` needs an `async fn` without generic parameters";
        return Err(Error::new_spanned(&function.sig, message));
    }

    let ItemFn { attrs, vis, mut sig, .. } = function.clone();
    let arguments = name_arguments(&mut sig);
    let boxing = boxing_signature(&sig);
    let boxing_name = &boxing.ident;

    // A nested function cannot name `Self`, so the helpers of a method are its siblings.
    let is_method = sig.receiver().is_some() || has_word(&function.sig, "Self");
    let scope = is_method.then(|| quote!(Self::));

    // As a function, the body drops its arguments when it ends. A block would capture only some.
    let body_name = format_ident!("{}_body", sig.ident);
    let mut body = function;
    body.sig.ident = body_name.clone();
    body.vis = Visibility::Inherited;
    body.attrs.retain(|attribute| attribute.path().is_ident("allow"));

    let helpers = quote! {
        #[inline(never)]
        #boxing { Box::pin(#scope #body_name(#(#arguments),*)) }
        #body
    };
    let call = quote!(#scope #boxing_name(#(#arguments),*).await);
    if is_method {
        Ok(quote!(#(#attrs)* #vis #sig { #call } #helpers))
    } else {
        Ok(quote!(#(#attrs)* #vis #sig { #helpers #call }))
    }
}

fn boxing_signature(public: &Signature) -> Signature {
    let mut borrowing = public.clone();
    BorrowForFuture.visit_signature_mut(&mut borrowing);

    let name = format_ident!("{}_boxed", public.ident);
    let inputs = borrowing.inputs;
    let output = match borrowing.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => output.into_token_stream(),
    };
    parse_quote! {
        fn #name<'future>(#inputs)
            -> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + 'future>>
    }
}

fn has_word(code: &dyn quote::ToTokens, word: &str) -> bool {
    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
    code.to_token_stream().to_string().split(is_separator).any(|found| found == word)
}

/// Writes `'future` for each elided lifetime.
struct BorrowForFuture;

impl VisitMut for BorrowForFuture {
    fn visit_receiver_kind_mut(&mut self, kind: &mut ReceiverKind) {
        if let ReceiverKind::Reference(_, lifetime, _) = kind {
            lifetime.get_or_insert_with(|| parse_quote!('_));
        }
        visit_mut::visit_receiver_kind_mut(self, kind);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(|| parse_quote!('_));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('future);
        }
    }

    /// The lifetimes in `Fn(&T)` belong to each call.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut ParenthesizedGenericArguments) {
    }
}
