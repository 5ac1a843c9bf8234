"""Writes the list of files that an image build may see, from the links in src/fencepost."""

from .tree import BUILD_FILES, FOLDERS, ROOT

IGNORE_FILE = ROOT / "deploy/Containerfile.dockerignore"


def ignore_list():
    head = "# Written by `make fix`. Only the package: keys and data in the checkout must not reach the build.\n*\n"
    return head + "".join(f"!{name}\n" for name in (*BUILD_FILES, "src", *FOLDERS))


if __name__ == "__main__":
    IGNORE_FILE.write_text(ignore_list())
