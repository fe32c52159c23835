//! Expands [`derive@crate::SendSync`].

use proc_macro::TokenStream;
use quote::quote;
use syn::{ItemStruct, parse_macro_input};

pub fn expand(item: TokenStream) -> TokenStream {
    let ItemStruct { ident, generics, fields, .. } = parse_macro_input!(item as ItemStruct);
    if !generics.params.is_empty() {
        return syn::Error::new_spanned(generics, "expected a struct without generic parameters")
            .into_compile_error()
            .into();
    }

    // SAFETY: the constant compiles only if every field is `Send` and `Sync`, which is the compiler's own rule for a
    // struct. The same bounds in a `where` clause would be proved again at each use.
    let types = fields.iter().map(|field| &field.ty);
    let expansion = quote! {
        #[allow(unsafe_code)]
        const _: () = {
            const fn assert_send_sync<T: ?Sized + ::std::marker::Send + ::std::marker::Sync>() {}
            #(assert_send_sync::<#types>();)*

            unsafe impl ::std::marker::Send for #ident {}
            unsafe impl ::std::marker::Sync for #ident {}
        };
    };
    expansion.into()
}
