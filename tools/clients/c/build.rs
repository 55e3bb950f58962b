//! Gives the shared library the name under which a program finds each compatible version.

fn main() {
    // Compiled programs look for this name, so it doesn't follow the release. CMakeLists.txt has it too.
    println!("cargo:rustc-cdylib-link-arg=-Wl,-soname,libtercet.so.0.3");
    // The library has threads and functions that run at the end of the process. So `dlclose` must not remove it.
    println!("cargo:rustc-cdylib-link-arg=-Wl,-z,nodelete");
    println!("cargo:rerun-if-changed=build.rs");
}
