# Builds the client with cargo, and installs it. For projects that contain or fetch this repository, the target is tercet::tercet.
cmake_minimum_required(VERSION 3.18)
file(STRINGS Cargo.toml version REGEX "^version = ")
string(REGEX MATCH "[0-9.]+" version "${version}")
# With the language C, CMake knows directories such as lib/x86_64-linux-gnu.
project(tercet VERSION ${version} LANGUAGES C)
# The package of the nodes has the directory with the project's name.
set(doc_dir $CACHE{CMAKE_INSTALL_DOCDIR})
include(GNUInstallDirs)
if(NOT doc_dir)
  set(doc_dir ${CMAKE_INSTALL_DATAROOTDIR}/doc/libtercet-dev)
endif()
include(CMakePackageConfigHelpers)

find_program(CARGO cargo HINTS "$ENV{CARGO_HOME}/bin" "$ENV{HOME}/.cargo/bin")
if(NOT CARGO)
  message(FATAL_ERROR "Tercet needs Rust 1.100 or newer: https://rustup.rs")
endif()
# Older versions of other linkers lack an option for the static library.
find_program(TERCET_LD NAMES ${_CMAKE_TOOLCHAIN_PREFIX}ld.bfd ld REQUIRED)
set(TERCET_CARGO_DIR ${CMAKE_CURRENT_BINARY_DIR}/cargo CACHE PATH "Where cargo puts its files")

# Compiled programs look for this name, so it doesn't follow the release. build.rs has it too.
set(soname libtercet.so.0.3)
set(so libtercet.so.${PROJECT_VERSION})
set(out ${CMAKE_CURRENT_BINARY_DIR})

set(built ${TERCET_CARGO_DIR}/$<IF:$<CONFIG:Debug>,debug,release>)
add_custom_target(tercet_build ALL
  COMMAND ${CMAKE_COMMAND} -E env --unset=CARGO_BUILD_TARGET ${CARGO} build --locked
    --profile $<IF:$<CONFIG:Debug>,dev,release> --package tercet-c --target-dir ${TERCET_CARGO_DIR}
  COMMAND ${CMAKE_COMMAND} -E copy_if_different ${built}/libtercet.so ${out}/${so}
  COMMAND ${CMAKE_COMMAND} -Dheader=include/tercet.h -Dinput=${built}/libtercet.a -Doutput=${out}/libtercet.a
    -Dld=${TERCET_LD} -Dobjcopy=${CMAKE_OBJCOPY} -Dar=${CMAKE_AR} -P cmake/join-objects.cmake
  COMMAND ${CMAKE_COMMAND} -E create_symlink ${so} ${out}/${soname}
  COMMAND ${CMAKE_COMMAND} -E create_symlink ${soname} ${out}/libtercet.so
  BYPRODUCTS ${out}/${so} ${out}/${soname} ${out}/libtercet.so ${out}/libtercet.a
  WORKING_DIRECTORY ${CMAKE_CURRENT_SOURCE_DIR} COMMENT "Building the Tercet client" USES_TERMINAL VERBATIM)
add_library(tercet SHARED IMPORTED GLOBAL)
set_target_properties(tercet PROPERTIES IMPORTED_LOCATION ${out}/${so} IMPORTED_SONAME ${soname}
  INTERFACE_INCLUDE_DIRECTORIES ${CMAKE_CURRENT_SOURCE_DIR}/include)
add_dependencies(tercet tercet_build)
add_library(tercet::tercet ALIAS tercet)

install(FILES ${out}/${so} ${out}/${soname} ${out}/libtercet.so ${out}/libtercet.a DESTINATION ${CMAKE_INSTALL_LIBDIR})
install(FILES include/tercet.h include/tercet.hpp include/tercet_caller.hpp include/tercet_service.hpp include/tercet_types.hpp
        DESTINATION ${CMAKE_INSTALL_INCLUDEDIR})
# Both files find the library relative to themselves, so the prefix can change until the installation and after it. But each
# directory can also be absolute.
if(IS_ABSOLUTE ${CMAKE_INSTALL_LIBDIR})
  set(pc_prefix ${CMAKE_INSTALL_PREFIX})
else()
  file(RELATIVE_PATH up /prefix/${CMAKE_INSTALL_LIBDIR}/pkgconfig /prefix)
  string(REGEX REPLACE "/$" "" pc_prefix "\${pcfiledir}/${up}")
endif()
string(REGEX REPLACE "^([^/].*)" "\${prefix}/\\1" pc_libdir ${CMAKE_INSTALL_LIBDIR})
string(REGEX REPLACE "^([^/].*)" "\${prefix}/\\1" pc_includedir ${CMAKE_INSTALL_INCLUDEDIR})
configure_file(cmake/tercet.pc.in tercet.pc @ONLY)
install(FILES ${out}/tercet.pc DESTINATION ${CMAKE_INSTALL_LIBDIR}/pkgconfig)
install(FILES valgrind.supp DESTINATION ${CMAKE_INSTALL_DATADIR}/tercet)
install(FILES ../../../LICENSE-APACHE ../../../LICENSE-MIT DESTINATION ${doc_dir})
set(config_dir ${CMAKE_INSTALL_LIBDIR}/cmake/tercet)
configure_package_config_file(cmake/tercet-config.cmake.in tercet-config.cmake INSTALL_DESTINATION ${config_dir}
  PATH_VARS CMAKE_INSTALL_INCLUDEDIR CMAKE_INSTALL_LIBDIR)
write_basic_package_version_file(tercet-config-version.cmake COMPATIBILITY AnyNewerVersion)
install(FILES ${out}/tercet-config.cmake ${out}/tercet-config-version.cmake DESTINATION ${config_dir})

if(CMAKE_SOURCE_DIR STREQUAL CMAKE_CURRENT_SOURCE_DIR)
  set(CPACK_GENERATOR DEB)
  set(CPACK_PACKAGE_NAME libtercet-dev)
  set(CPACK_PACKAGE_CONTACT "The Tercet developers <tercet@localhost>")
  set(CPACK_PACKAGE_DESCRIPTION_SUMMARY "Client of the Tercet event log for C and C++")
  set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
  set(CPACK_DEBIAN_PACKAGE_SECTION libdevel)
  set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS ON)
  include(CPack)
endif()
