//! One HTTP/1.1 connection.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    sync::{Mutex, Weak},
};

use jiff::fmt::rfc2822::DateTimePrinter;
use percent_encoding::percent_decode_str;

use crate::{Fault, Request, bucket::Bucket, lock};

pub(crate) fn serve(stream: TcpStream, bucket: &Weak<Mutex<Bucket>>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    while let Some((path, request)) = read_head(&mut stream)? {
        let length = request.headers.get("content-length").map_or(0, |n| n.parse().unwrap());
        let mut body = vec![0; length];
        stream.read_exact(&mut body)?;
        let has_body = request.method != "HEAD";
        let Some(bucket) = bucket.upgrade() else { break };
        let (fault, (status, body)) = lock(&bucket).respond(&path, request, body);
        let date = DateTimePrinter::new().timestamp_to_rfc9110_string(&lock(&bucket).now());
        drop(bucket);

        let mut head = format!("HTTP/1.1 {status} Mock\r\ndate: {}\r\n", date.unwrap());
        match fault {
            Some(Fault::Stall) => return io::copy(&mut stream, &mut io::sink()).map(drop),
            Some(Fault::LostResponse) => break,
            Some(Fault::RetryAfter(seconds)) => head += &format!("retry-after: {seconds}\r\n"),
            _ if (300..400).contains(&status) => head += "location: /moved\r\n",
            _ => {}
        }
        let mut response = format!("{head}content-length: {}\r\n\r\n", body.len()).into_bytes();
        if has_body {
            response.extend(body);
        }
        if fault == Some(Fault::Truncated) {
            response.pop();
            return stream.get_mut().write_all(&response);
        }
        stream.get_mut().write_all(&response)?;
    }
    Ok(())
}

/// Returns the path, and a request without its key.
fn read_head(stream: &mut BufReader<TcpStream>) -> io::Result<Option<(String, Request)>> {
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let mut head = String::new();
    while stream.read_line(&mut head)? > 2 {}
    if !head.ends_with("\r\n\r\n") {
        return Ok(None);
    }
    let mut words = head.split(' ');
    let (Some(method), Some(target)) = (words.next(), words.next()) else { return Ok(None) };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let query = query.split('&').filter_map(|pair| pair.split_once('='));
    let headers = head.lines().skip(1).filter_map(|line| line.split_once(": "));
    let request = Request {
        method: method.to_owned(),
        key: String::new(),
        query: query.map(|(name, value)| (decode(name), decode(value))).collect(),
        headers: headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect(),
    };
    Ok(Some((decode(path), request)))
}
