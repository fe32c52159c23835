//! Expands [`macro@crate::boxed`].
//!
//! `async-trait` and `async-recursion` box futures too, but give each argument a lifetime of its own, with a `where`
//! clause. Under such a clause the compiler cannot reuse what it has proved about the arguments' types. One lifetime
//! for all arguments needs no clause.

use proc_macro::TokenStream;
use quote::{ToTokens, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{FnArg, ItemFn, Lifetime, Pat, ReceiverKind, ReturnType, parse_macro_input, parse_quote};

pub fn expand(item: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(item as ItemFn);
    let signature = &mut function.sig;
    if signature.asyncness.take().is_none() || !signature.generics.params.is_empty() {
        let error = syn::Error::new_spanned(&signature.ident, "expected an async fn without generic parameters");
        return error.into_compile_error().into();
    }

    let mut elided = ElidedLifetimes { found: false };
    elided.visit_signature_mut(signature);
    if elided.found {
        signature.generics = parse_quote!(<'future>);
    }
    let bound = elided.found.then(|| quote!(+ 'future));
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    signature.output = parse_quote!(-> ::std::pin::Pin<Box<dyn ::std::future::Future<Output = #output> + Send #bound>>);

    // As in an `async fn`, the future owns each argument whole, also a guard that the body never names.
    let arguments = signature.inputs.iter().filter_map(name_of);
    let body = &function.block.stmts;
    function.block.stmts = parse_quote!(Box::pin(async move { #(let _ = &#arguments;)* #(#body)* }));
    function.into_token_stream().into()
}

fn name_of(argument: &FnArg) -> Option<&dyn ToTokens> {
    match argument {
        FnArg::Receiver(receiver) => Some(&receiver.self_token),
        FnArg::Typed(typed) => match &*typed.pat {
            Pat::Ident(pattern) => Some(&pattern.ident),
            _ => None,
        },
    }
}

/// Gives every elided lifetime the name `'future`.
struct ElidedLifetimes {
    found: bool,
}

impl VisitMut for ElidedLifetimes {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('future);
            self.found = true;
        }
    }

    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        if let ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert_with(|| parse_quote!('_));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert_with(|| parse_quote!('_));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    /// The lifetime in `Fn(&T)` is the closure's own.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut syn::ParenthesizedGenericArguments) {}
}
