//! The JSON of `/admin/v2/bookies/status`, which `geminga admin bookies` reads too.
