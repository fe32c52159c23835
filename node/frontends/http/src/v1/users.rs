//! Users.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use warren_broker::definitions::export::limits;
use warren_broker::operations::admin::{AdminError, Password};
use warren_management::{Code, access};
use warren_metastore::records::{HashingAlgorithm, User};

use crate::Role::Administrator;
use crate::body::{MAX_NAME, missing};
use crate::reply::stored;
use crate::{ApiError, Audit, Call, Json, Result, Route, no_content, ok};

/// Bounds a `PUT` that keeps losing races with deletes of its user.
const PUT_RETRIES: usize = 32;

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /users", Administrator, "List users", list).paged(),
        Route::new("GET /users/without-permissions", Administrator, "List users without access", without_permissions)
            .paged(),
        Route::new("POST /users/bulk-delete", Administrator, "Delete several users", delete_many)
            .own_entries()
            .body(&["users:array"]),
        Route::new("GET /users/{user}", Administrator, "Get a user", get),
        Route::new("PUT /users/{user}", Administrator, "Create or change a user", put).own_entries().body(&[
            "tags:any",
            "password:string?",
            "password_hash:string?",
            "hashing_algorithm:string?",
        ]),
        Route::new("DELETE /users/{user}", Administrator, "Delete a user and close its connections", delete)
            .own_entries(),
        Route::new("GET /auth/hash_password/{password}", Administrator, "Salt and hash a password", hash_from_path),
        Route::new("POST /auth/hash_password", Administrator, "Salt and hash the password in the body", hash_from_body)
            .audit(Audit::ReadOnly)
            .body(&["password:string"]),
    ]
}

fn view(user: &User) -> Value {
    json!({
        "name": &*user.name,
        "password_hash": BASE64_STANDARD.encode(&user.password_hash),
        "hashing_algorithm": user.hashing_algorithm.name(),
        "tags": user.tags,
        "limits": limits(&[("max-connections", user.max_connections), ("max-channels", user.max_channels)]),
    })
}

async fn list(call: Call) -> Result {
    call.list(User::list(&call.broker.metadata().tree())?.iter().map(|user| view(user)).collect())
}

async fn without_permissions(call: Call) -> Result {
    let metadata = call.broker.metadata().projections().load();
    let mut users = User::list(metadata.tree())?;
    users.retain(|user| metadata.vhosts().all(|vhost| metadata.permission(&vhost.name, &user.name).is_none()));
    call.list(users.iter().map(|user| view(user)).collect())
}

async fn get(call: Call) -> Result {
    call.only(call.broker.metadata().user(call.param("user")).iter().map(|user| view(user)).collect())
}

async fn put(call: Call) -> Result {
    let body = call.json()?;
    let tags = body.list("tags")?.ok_or_else(|| ApiError::bad_request("tags_not_present"))?;
    if tags.iter().any(|tag| tag.len() > MAX_NAME) {
        return Err(ApiError::bad_request(format!("tags have at most {MAX_NAME} bytes each")));
    }
    let mut retries = 0..PUT_RETRIES;
    loop {
        match call.broker.accounts().put_user(&call.actor(), call.param("user"), password(&body)?, &tags).await {
            // A delete came between the look-up and the update, so the next attempt creates the user.
            Err(AdminError::NoSuchUser(_)) if retries.next().is_some() => {}
            existed => return stored(existed?),
        }
    }
}

/// The password or hash in the body. An empty one disables the user's logins by password.
fn password(body: &Json) -> Result<Password<'_>> {
    // `hashing_algorithm` is only validated here. The algorithm is derived from the hash's length.
    if body
        .optional_text("hashing_algorithm")?
        .is_some_and(|name| !name.is_empty() && HashingAlgorithm::from_name(name).is_none())
    {
        return Err(ApiError::bad_request("hashing_algorithm is not supported"));
    }
    Ok(match (body.optional_text("password")?, body.optional_text("password_hash")?) {
        (None, None) => Password::Unchanged,
        (None | Some(""), None | Some("")) => Password::None,
        (Some(plain), None | Some("")) => Password::Plain(plain),
        (None | Some(""), Some(hash)) => Password::Hashed(hash),
        (Some(_), Some(_)) => return Err(ApiError::bad_request("both_password_and_password_hash_are_provided")),
    })
}

async fn delete(call: Call) -> Result {
    access::delete_user(&call.broker, &call.actor(), call.param("user")).await?;
    no_content()
}

async fn delete_many(call: Call) -> Result {
    let names = call.json()?.list("users")?.ok_or_else(|| missing("users"))?;
    // Refuse the whole request if any of the users is protected, before deleting anybody.
    for name in &names {
        if let Err(error @ AdminError::UserProtected) = call.broker.accounts().user_to_change(&call.actor(), name) {
            return Err(error.into());
        }
    }
    for name in names {
        match access::delete_user(&call.broker, &call.actor(), &name).await {
            Err(error) if error.code == Code::NoSuchUser => {}
            result => result?,
        }
    }
    no_content()
}

async fn hash_from_path(call: Call) -> Result {
    hash(&call, call.param("password")).await
}

async fn hash_from_body(call: Call) -> Result {
    let body = call.json()?;
    let password =
        body.value("password")?.as_str().ok_or_else(|| ApiError::bad_request("password must be a string"))?;
    hash(&call, password).await
}

async fn hash(call: &Call, password: &str) -> Result {
    let hash = call.broker.accounts().hash_password(password).await;
    ok(json!({"ok": BASE64_STANDARD.encode(hash.bytes)}))
}
