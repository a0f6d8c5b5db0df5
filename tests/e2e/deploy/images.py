"""Builds the images that the deployment files name. Nothing is pulled: base images are made from this machine's programs."""

import os
import re
import shutil
from pathlib import Path

from harness import tools

from .commands import ROOT, run

DOCKERFILE = ROOT / "deploy/docker/Dockerfile"
MANIFEST = (ROOT / "Cargo.toml").read_text()
COMPOSE = (ROOT / "deploy/compose/compose.yaml").read_text()
# The compiler, the linker and the headers for the real build stage.
SYSTEM = ["/usr/bin", "/usr/lib", "/usr/lib64", "/usr/libexec", "/usr/include", "/usr/share", "/etc/alternatives"]
MERGED_USR = [(it, f"usr/{it}") for it in ("bin", "lib", "lib64")]
WORKER = ROOT / "deploy/functions"
# What the worker's scripts need from their base image.
WORKER_PROGRAMS = "bash cat cut dash dirname env find realpath sha256sum sort".split()


def system_volumes(*more):
    return [(path, path) for path in [*SYSTEM, *more] if os.path.exists(path)]


def setting(name):
    """A value of the Cargo workspace's manifest."""
    return re.findall(rf'^{name} = "(.*)"', MANIFEST, re.MULTILINE)[0]


def instructions(name):
    """The arguments of each such instruction in the Dockerfile's last stage."""
    return re.findall(rf"^{name} (.*)", DOCKERFILE.read_text().rsplit("\nFROM ", 1)[1], re.MULTILINE)


def c_library():
    listed = map(Path, run("dpkg", "-L", "libc6", "libgcc-s1").split())
    return {path: path for path in listed if ".so" in path.name and "gconv" not in path.parts and path.is_file()}


class Images:
    """Each public method returns an archive that containerd and Docker can load."""

    def __init__(self, work):
        self.work = work
        self.busybox = next(tools.unpack_debian("busybox-static").glob("**/bin/busybox"))

    def buildah(self, *arguments):
        storage = [f"--root={self.work}/storage", f"--runroot={self.work}/run", "--storage-driver=vfs"]
        environment = os.environ | {"TMPDIR": str(self.work)}
        return run("unshare", "--net", "--mount", "buildah", *storage, *arguments, env=environment, timeout=None).strip()

    def pack(self, name, files, *settings, links=()):
        """`files` maps each path in the image to its source, or to its text."""
        container = self.buildah("from", "scratch")
        root = Path(self.buildah("mount", container))
        run("install", "-d", "-m1777", root / "tmp")
        for path, source in files.items():
            if isinstance(source, str):
                run("install", "-D", "/dev/stdin", f"{root}{path}", input=source)
            else:
                run("install", "-D", source, f"{root}{path}")
        for path, target in links:
            (root / path).symlink_to(target)
        self.buildah("config", "--env=PATH=/usr/local/bin:/usr/bin:/bin", *settings, container)
        self.buildah("commit", "--quiet", "--rm", container, name)
        return name

    def pack_with_shell(self, name, files):
        links = [(f"bin/{applet}", "busybox") for applet in ("sh", "cp", "mkdir", "grep", "sleep")]
        return self.pack(name, {"/bin/busybox": self.busybox, **files}, links=links)

    def archive(self, name):
        file = self.work / f"{re.sub('[/:]', '_', name)}.tar"
        file.unlink(missing_ok=True)
        self.buildah("push", "--quiet", name, f"docker-archive:{file}:{name}")
        self.buildah("rmi", "--all", "--force")
        return file

    def pause(self):
        files = {"/pause": Path(shutil.which("catatonit"))}
        return self.archive(self.pack("localhost/pause:1", files, '--entrypoint=["/pause", "-P"]', "--user=65535"))

    def etcd(self):
        (name,) = re.findall(r"image: (\S+/etcd:v3\.6\..*)", COMPOSE)
        return self.archive(self.pack(name, {"/usr/local/bin/etcd": Path(tools.install_etcd("3.6"))}))

    def seaweedfs(self):
        name = re.findall(r"image: (\S+/seaweedfs:.*)", COMPOSE)[0]
        return self.archive(self.pack_with_shell(name, {**c_library(), "/usr/bin/weed": Path(shutil.which("weed"))}))

    def geminga(self, binary=None, version=None):
        """Runs the Dockerfile. With `binary`, its `cargo` only copies that, and the `geminga-tables` on the PATH."""
        builder, busybox, base = re.findall(r"^FROM (\S+)", DOCKERFILE.read_text(), re.MULTILINE)
        volumes = self.copying_builder(builder, binary) if binary else self.real_builder(builder)
        self.pack_with_shell(busybox, {})
        certificates = Path("/etc/ssl/certs/ca-certificates.crt")
        self.pack(base, {**c_library(), certificates: certificates})
        return self.build(f"geminga:{version or setting('version')}", DOCKERFILE, ROOT, volumes)

    def functions(self):
        """Runs the worker's Dockerfile with this machine's Maven and JDK. Maven finds the jars in its local repository."""
        builder, base = re.findall(r"^FROM (\S+)", (WORKER / "Dockerfile").read_text(), re.MULTILINE)
        java_home = Path(shutil.which("javac")).resolve().parents[1]
        offline = "<settings><offline>true</offline><localRepository>/repository</localRepository></settings>"
        self.pack(builder, {"/root/.m2/settings.xml": offline, "/etc/passwd": "root:x:0:0::/root:/bin/sh\n"}, links=MERGED_USR)
        programs = [*map(shutil.which, WORKER_PROGRAMS), *java_home.glob("lib/lib[nz]*.so"), java_home / "lib/server/libjvm.so"]
        libraries = map(Path, re.findall(r"=> (/\S+)", run("ldd", *programs)))
        files = {**c_library(), **{path: path for path in libraries if java_home not in path.parents}}
        files |= {f"/usr/bin/{name}": Path(shutil.which(name)) for name in WORKER_PROGRAMS}
        runtime = [path for part in ("bin", "conf", "lib") for path in (java_home / part).rglob("*") if path.is_file()]
        files |= {f"/opt/java/{path.relative_to(java_home)}": path for path in runtime}
        self.pack(base, files, "--env=PATH=/opt/java/bin:/usr/bin:/bin", links=[("bin", "usr/bin"), ("usr/bin/sh", "dash")])
        settings = [str(path) for pattern in ("maven", "java-*") for path in Path("/etc").glob(pattern)]
        volumes = [(Path.home() / ".m2/repository", "/repository"), *system_volumes(*settings)]
        return self.build(f"geminga-functions:{setting('version')}", WORKER / "Dockerfile", WORKER, volumes)

    def build(self, name, dockerfile, context, volumes):
        flags = ["--quiet", "--pull-never", "--isolation=chroot", f"--file={dockerfile}", f"--tag={name}"]
        self.buildah("build", *flags, *(f"--volume={outside}:{inside}:ro" for outside, inside in volumes), context)
        return self.archive(name)

    def copying_builder(self, name, binary):
        programs = {"geminga": binary, "geminga-tables": shutil.which("geminga-tables")}
        for program, path in programs.items():
            run("install", "-s", path, self.work / program)
        copy = "mkdir -p target/dist target/tables/release && cp /geminga target/dist && cp /geminga-tables target/tables/release"
        scripts = {
            "/usr/bin/cargo": f"#!/bin/sh\n{copy}\n",
            "/usr/bin/install": '#!/bin/sh\nmkdir -p "${3%/*}" && cp "$2" "$3"\n',
        }
        self.pack_with_shell(name, scripts)
        return [(self.work / program, f"/{program}") for program in programs]

    def real_builder(self, name):
        vendor = self.work / "vendor"
        flags = ["--locked", "--respect-source-config", "--sync=broker/tables/Cargo.toml"]
        config = run("cargo", "vendor", *flags, vendor, cwd=ROOT).replace(str(vendor), "/vendor")
        settings = ["--env=PATH=/rust/bin:/usr/bin", "--env=CARGO_HOME=/usr/local/cargo"]
        self.pack(name, {"/usr/local/cargo/config.toml": config}, *settings, links=MERGED_USR)
        toolchain = run("rustc", "--print=sysroot", cwd=ROOT).strip()
        return [(vendor, "/vendor"), (toolchain, "/rust"), *system_volumes()]
