"""The build backend of the package: maturin, and a last step that completes the stub in the wheel.

maturin generates `tercet/_tercet.pyi` from the compiled module, but `pyproject.toml` has no setting for that. And its
stub lacks the methods that are written in Python, such as `Consumer.run`. A class can't have a second stub. So this
backend adds those methods to the generated stub, and then `additions.pyi`.
"""

import ast
import base64
import hashlib
import re
import zipfile
from collections.abc import Iterator, Mapping
from pathlib import Path

import maturin  # type: ignore[import-untyped]

# These hooks stay as they are. Without the last one, pip would build a wheel only to read its metadata.
from maturin import (  # noqa: F401
    build_sdist,
    get_requires_for_build_editable,
    get_requires_for_build_sdist,
    get_requires_for_build_wheel,
    prepare_metadata_for_build_editable,
    prepare_metadata_for_build_wheel,
)

STUB = "tercet/_tercet.pyi"
# Only `pickle` calls these methods, so their tuples have no types.
OMITTED = ("__reduce__", "_restore")

Function = ast.FunctionDef | ast.AsyncFunctionDef
Settings = Mapping[str, object] | None


def build_wheel(wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None) -> str:
    name: str = maturin.build_wheel(wheel_directory, request_stub(config_settings), metadata_directory)
    path = Path(wheel_directory, name)
    with zipfile.ZipFile(path) as wheel:
        entries = wheel.infolist()
        files = {entry.filename: wheel.read(entry) for entry in entries}
    sources = [text for file, text in files.items() if file.endswith(".py")]
    files[STUB] = complete_stub(files[STUB], sources)
    update_record(files)
    with zipfile.ZipFile(path, "w") as wheel:
        for entry in entries:
            wheel.writestr(entry, files[entry.filename])
    return name


def build_editable(
    wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None
) -> str:
    name: str = maturin.build_editable(wheel_directory, request_stub(config_settings), metadata_directory)
    path = Path("python", STUB)
    sources = [file.read_bytes() for file in sorted(path.parent.glob("*.py"))]
    path.write_bytes(complete_stub(path.read_bytes(), sources))
    return name


def request_stub(settings: Settings) -> Settings:
    return {"maturin.build-args": ["--generate-stubs", *maturin.get_maturin_pep517_args(settings)]}


def update_record(files: dict[str, bytes]) -> None:
    """A wheel lists the hash and the size of each file."""
    [record] = [file for file in files if file.endswith(".dist-info/RECORD")]
    digest = base64.urlsafe_b64encode(hashlib.sha256(files[STUB]).digest()).decode().rstrip("=")
    line = f"{STUB},sha256={digest},{len(files[STUB])}"
    files[record] = re.sub(f"(?m)^{STUB},.*", line, files[record].decode()).encode()


def complete_stub(generated: bytes, sources: list[bytes]) -> bytes:
    stub = ast.parse(generated)
    classes = {node.name: node for node in stub.body if isinstance(node, ast.ClassDef)}
    for owner in classes.values():
        owner.body = [node for node in owner.body if not (isinstance(node, Function) and node.name in OMITTED)]
    for source in sources:
        for class_name, method in find_methods(source):
            classes[class_name].body.append(method)
    definitions = []
    for node in ast.parse(Path(__file__).with_name("additions.pyi").read_bytes()).body:
        if isinstance(node, ast.ClassDef):
            change_class(classes[node.name], node)
        else:
            definitions.append(node)
    # The docstring of the module stays first.
    stub.body[1:1] = definitions
    return f"{ast.unparse(stub)}\n".encode()


def find_methods(source: bytes) -> Iterator[tuple[str, Function]]:
    """Finds each function that begins with `self: Class, /`, and returns the class and the function's stub."""
    for node in ast.parse(source).body:
        if isinstance(node, Function):
            match node.args.posonlyargs:
                case [ast.arg(arg="self", annotation=ast.Name(id=class_name)) as first]:
                    first.annotation = None
                    # Only the docstring stays.
                    del node.body[1:]
                    yield class_name, node


def change_class(owner: ast.ClassDef, changes: ast.ClassDef) -> None:
    """Takes the bases and the signatures from `changes`, and keeps the docstrings."""
    owner.bases = changes.bases
    methods = {node.name: node for node in owner.body if isinstance(node, Function)}
    for change in changes.body:
        if isinstance(change, Function):
            methods[change.name].args = change.args
            methods[change.name].returns = change.returns
