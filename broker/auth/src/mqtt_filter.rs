//! Compares MQTT's topic filters with names and with each other.

/// Whether a valid filter matches a name. A leading wildcard does not match a name that starts with `$`.
pub fn matches(filter: &str, name: &str) -> bool {
    if name.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = name.split('/');
    for wanted in filter.split('/') {
        if wanted == "#" {
            return true;
        }
        if !levels.next().is_some_and(|level| wanted == "+" || wanted == level) {
            return false;
        }
    }
    levels.next().is_none()
}

/// Whether `outer` matches every name that `inner` does.
pub(crate) fn contains(outer: &str, inner: &str) -> bool {
    if inner.starts_with('$') && outer.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = inner.split('/');
    for wanted in outer.split('/') {
        if wanted == "#" {
            return true;
        }
        if !levels.next().is_some_and(|level| level != "#" && (wanted == "+" || wanted == level)) {
            return false;
        }
    }
    levels.next().is_none()
}

/// Whether some name may match both filters.
pub(crate) fn overlaps(a: &str, b: &str) -> bool {
    let mut a = a.split('/');
    let mut b = b.split('/');
    loop {
        match (a.next(), b.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
            _ => return false,
        }
    }
}

/// Replaces `%c` and `%u`. `None` if a value would change the filter's levels or add a wildcard.
pub(crate) fn fill(filter: &str, client_id: &str, user: &str) -> Option<String> {
    let is_plain =
        |placeholder, value: &str| !filter.contains(placeholder) || !value.contains(['/', '+', '#']);
    let parts = || filter.split("%c").map(|part| part.replace("%u", user)).collect::<Vec<_>>();
    (is_plain("%c", client_id) && is_plain("%u", user)).then(|| parts().join(client_id))
}
