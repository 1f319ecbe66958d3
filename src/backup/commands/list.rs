//! `list`: the restorable ranges, without reading the whole backup.

use norn_archive::Catalog;
use norn_command::exit::{self, CommandResult};

use super::print;
use crate::arguments::{Arguments, failure};
use crate::store::Access;

pub(crate) async fn run(args: &Arguments) -> CommandResult {
    let (archive, _) = args.archive(Access::Read)?;
    let catalog = Catalog::load(&archive).await.map_err(failure)?;
    print!("{}{}", print::findings(&catalog), print::ranges(&catalog));
    if catalog.ranges().is_empty() { exit::failed("") } else { Ok(()) }
}
