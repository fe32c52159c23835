//! Two macros that shorten builds. `warren-env` re-exports them.

mod boxed;
mod send_sync;

use proc_macro::TokenStream;

// Reading this variable makes cargo rebuild this code for each clone that shares the target directory. See
// `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

/// Makes an `async fn` return a boxed future, so that its own crate compiles it, once.
///
/// Without it, every crate that awaits the function compiles its body and all that the body awaits. Use it for what
/// other crates call, unless they do so for each message. The function must not be generic.
#[proc_macro_attribute]
pub fn boxed(_: TokenStream, item: TokenStream) -> TokenStream {
    boxed::expand(item)
}

/// Proves once that a struct is `Send` and `Sync`.
///
/// Without this derive, the compiler walks all the types below the struct again for each function that spawns or boxes
/// a future which refers to the struct. Use the derive for the large components that tasks share. The struct must not
/// be generic.
///
/// ```
/// #[derive(warren_macros::SendSync)]
/// struct Node {
///     peers: std::sync::Mutex<Vec<std::sync::Weak<Node>>>,
/// }
/// ```
///
/// Every field must be `Sync`:
///
/// ```compile_fail,E0277
/// #[derive(warren_macros::SendSync)]
/// struct Node(u8, std::cell::Cell<u8>);
/// ```
///
/// Every field must also be `Send`:
///
/// ```compile_fail,E0277
/// #[derive(warren_macros::SendSync)]
/// struct Node(u8, std::sync::MutexGuard<'static, u8>);
/// ```
#[proc_macro_derive(SendSync)]
pub fn send_sync(item: TokenStream) -> TokenStream {
    send_sync::expand(item)
}
