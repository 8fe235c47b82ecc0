//! Compresses the web assets in `web/dist/` at build time, so that nodes only need to send them.

use std::{env, error::Error, fs, io::Write, path::Path};

use flate2::{Compression, write::GzEncoder};

fn main() -> Result<(), Box<dyn Error>> {
    let out_dir = env::var("OUT_DIR")?;
    let pages = Path::new("web/dist");
    println!("cargo::rerun-if-changed={}", pages.display());
    for page in fs::read_dir(pages)? {
        let page = page?;
        let dir = Path::new(&out_dir).join(page.file_name());
        fs::create_dir_all(&dir)?;
        for file in fs::read_dir(page.path())? {
            let file = file?;
            let mut compressed = GzEncoder::new(Vec::new(), Compression::best());
            compressed.write_all(&fs::read(file.path())?)?;
            fs::write(dir.join(file.file_name()), compressed.finish()?)?;
        }
    }
    Ok(())
}
