//! Measures the disk and the network of the machine without Varve.

use crate::Failure;
use crate::statistics::rate;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The measurement fails if a small write takes longer.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Measures writes of `bytes` at the end of a growing file, each with a sync.
pub(crate) fn append_and_sync(dir: &Path, bytes: usize, count: usize) -> Result<Vec<Duration>, Failure> {
    let path = dir.join("limit-append");
    write_and_sync(&path, &File::create(&path)?, bytes, count)
}

/// Measures writes of `bytes` to allocated blocks, each with a sync, like a log that reuses its files.
pub(crate) fn overwrite_and_sync(dir: &Path, bytes: usize, count: usize) -> Result<Vec<Duration>, Failure> {
    let path = dir.join("limit-overwrite");
    let file = File::create(&path)?;
    file.write_all_at(&vec![1_u8; bytes * count], 0)?;
    file.sync_all()?;
    write_and_sync(&path, &file, bytes, count)
}

/// Writes blocks one after another, syncs each of them, and removes the file.
fn write_and_sync(path: &Path, file: &File, bytes: usize, count: usize) -> Result<Vec<Duration>, Failure> {
    let data = vec![7_u8; bytes];
    let mut samples = Vec::with_capacity(count);
    for n in 0..count {
        let started = Instant::now();
        file.write_all_at(&data, (n * bytes) as u64)?;
        file.sync_data()?;
        samples.push(started.elapsed());
    }
    std::fs::remove_file(path)?;
    Ok(samples)
}

/// Measures the time until two of three files are synced, which three threads write at the same time. This is the
/// minimum for a quorum of three nodes that share a disk.
pub(crate) fn sync_two_of_three(dir: &Path, bytes: usize, count: usize) -> Result<Vec<Duration>, Failure> {
    std::thread::scope(|scope| {
        let (done, synced) = mpsc::channel();
        let mut begin = Vec::new();
        for file in 0..3 {
            let (sender, turns) = mpsc::channel::<u64>();
            begin.push(sender);
            let path = dir.join(format!("limit-quorum-{file}"));
            let done = done.clone();
            scope.spawn(move || {
                // The main thread gets no answer from this one, and fails after `SYNC_TIMEOUT`.
                if let Err(error) = sync_each_turn(&path, bytes, count, &turns, &done) {
                    eprintln!("cannot write {}: {error}", path.display());
                }
            });
        }
        drop(done);
        // Each thread first reports that its file is ready.
        (0..3).try_for_each(|_| synced.recv_timeout(SYNC_TIMEOUT).map(drop))?;
        let mut samples = Vec::with_capacity(count);
        for turn in 0..count as u64 {
            let started = Instant::now();
            begin.iter().try_for_each(|thread| thread.send(turn))?;
            (0..2).try_for_each(|_| synced.recv_timeout(SYNC_TIMEOUT))?;
            samples.push(started.elapsed());
            synced.recv_timeout(SYNC_TIMEOUT)?;
        }
        Ok(samples)
    })
}

/// Writes and syncs a block of a file for each turn.
fn sync_each_turn(
    path: &Path,
    bytes: usize,
    count: usize,
    turns: &mpsc::Receiver<u64>,
    done: &mpsc::Sender<()>,
) -> Result<(), Failure> {
    let file = File::create(path)?;
    let data = vec![1_u8; bytes];
    file.write_all_at(&vec![1_u8; bytes * count], 0)?;
    file.sync_all()?;
    done.send(())?;
    for turn in turns {
        file.write_all_at(&data, turn * bytes as u64)?;
        file.sync_data()?;
        done.send(())?;
    }
    Ok(std::fs::remove_file(path)?)
}

/// Measures the minimal replication of a block to three threads: without consensus, streams, encryption or anything
/// else that a server does. The leader receives the block, sends it to both followers, writes and syncs it, and answers
/// when one of them has also synced it.
pub(crate) fn bare_replication(dir: &Path, bytes: usize, count: usize) -> Result<Vec<Duration>, Failure> {
    let caller = loopback_socket()?;
    let leader = loopback_socket()?;
    let followers = [loopback_socket()?, loopback_socket()?];
    let follower_addrs = [followers[0].local_addr()?, followers[1].local_addr()?];
    let leader_addr = leader.local_addr()?;
    let mut files = Vec::new();
    for n in 0..3 {
        let path = dir.join(format!("limit-replication-{n}"));
        let file = File::create(&path)?;
        file.write_all_at(&vec![1_u8; bytes * count], 0)?;
        file.sync_all()?;
        std::fs::remove_file(path)?;
        files.push(file);
    }
    let leader_file = files.remove(0);
    std::thread::scope(|scope| {
        let mut threads =
            vec![scope.spawn(move || lead(&leader, &leader_file, follower_addrs, bytes, count))];
        for (socket, file) in followers.into_iter().zip(files) {
            threads.push(scope.spawn(move || follow(&socket, &file, leader_addr, bytes, count)));
        }
        let mut block = vec![7_u8; bytes];
        let mut samples = Vec::with_capacity(count);
        for turn in 0..count as u64 {
            let started = Instant::now();
            block[..8].copy_from_slice(&turn.to_be_bytes());
            caller.send_to(&block, leader_addr)?;
            caller.recv_from(&mut block)?;
            samples.push(started.elapsed());
        }
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or(Err("a thread panicked".into())))?;
        Ok(samples)
    })
}

fn loopback_socket() -> Result<UdpSocket, Failure> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(SYNC_TIMEOUT))?;
    Ok(socket)
}

fn lead(
    socket: &UdpSocket,
    file: &File,
    followers: [SocketAddr; 2],
    bytes: usize,
    count: usize,
) -> Result<(), Failure> {
    let mut block = vec![0_u8; bytes];
    let mut done = 0;
    let mut waiting_caller = None;
    while done < count as u64 {
        let (len, from) = socket.recv_from(&mut block)?;
        let turn = u64::from_be_bytes(block[..8].try_into()?);
        // A whole block is from the caller, and a shorter message is the answer of a follower.
        if len == bytes {
            for follower in followers {
                socket.send_to(&block, follower)?;
            }
            file.write_all_at(&block, turn * bytes as u64)?;
            file.sync_data()?;
            waiting_caller = Some(from);
        } else if turn == done
            && let Some(caller) = waiting_caller.take()
        {
            // The first answer completes the turn. The second one is ignored, because its turn is done.
            done += 1;
            socket.send_to(&block[..8], caller)?;
        }
    }
    Ok(())
}

fn follow(
    socket: &UdpSocket,
    file: &File,
    leader: SocketAddr,
    bytes: usize,
    count: usize,
) -> Result<(), Failure> {
    let mut block = vec![0_u8; bytes];
    for turn in 0..count {
        socket.recv_from(&mut block)?;
        file.write_all_at(&block, (turn * bytes) as u64)?;
        file.sync_data()?;
        socket.send_to(&block[..8], leader)?;
    }
    Ok(())
}

/// Returns the bytes per second of writes of 1 MiB, with a sync after every eighth.
pub(crate) fn stream_and_sync(dir: &Path, mebibytes: usize) -> Result<f64, Failure> {
    let path = dir.join("limit-stream");
    let file = File::create(&path)?;
    let data = vec![7_u8; 1 << 20];
    let started = Instant::now();
    for n in 0..mebibytes {
        file.write_all_at(&data, (n as u64) << 20)?;
        if n % 8 == 7 {
            file.sync_data()?;
        }
    }
    file.sync_data()?;
    let elapsed = started.elapsed();
    std::fs::remove_file(path)?;
    Ok(rate((mebibytes as u64) << 20, elapsed))
}

/// Measures round trips of a small message to another task, over TCP on the loopback interface.
pub(crate) async fn round_trip(count: usize) -> Result<Vec<Duration>, Failure> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let echo = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let mut buffer = [0_u8; 64];
        while stream.read_exact(&mut buffer).await.is_ok() {
            stream.write_all(&buffer).await?;
        }
        Ok::<(), std::io::Error>(())
    });
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let mut buffer = [0_u8; 64];
    let mut samples = Vec::with_capacity(count);
    for _ in 0..count {
        let started = Instant::now();
        stream.write_all(&buffer).await?;
        stream.read_exact(&mut buffer).await?;
        samples.push(started.elapsed());
    }
    drop(stream);
    echo.await??;
    Ok(samples)
}
