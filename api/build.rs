//! Compresses the web assets in `web/dist/` at build time, so that nodes only need to send them.

use std::{env, error::Error, fs, io::Write, path::Path};

use flate2::{Compression, write::GzEncoder};

fn main() -> Result<(), Box<dyn Error>> {
    let made = env::var("OUT_DIR")?;
    let pages = Path::new("web/dist");
    println!("cargo::rerun-if-changed={}", pages.display());
    for page in fs::read_dir(pages)? {
        let page = page?;
        let folder = Path::new(&made).join(page.file_name());
        fs::create_dir_all(&folder)?;
        for file in fs::read_dir(page.path())? {
            let file = file?;
            let mut packed = GzEncoder::new(Vec::new(), Compression::best());
            packed.write_all(&fs::read(file.path())?)?;
            fs::write(folder.join(file.file_name()), packed.finish()?)?;
        }
    }
    Ok(())
}
