# Makes a static library in which only the functions of the header are global. Rust's own library also defines functions such
# as `sqrt`, which would replace those of the program's C library, and collide with a second library in Rust.
#
# Needs the variables header, input, output, ld, objcopy and ar.
file(STRINGS ${header} functions REGEX "^[a-z].*[ *]tercet_[a-z_]+\\(")
list(FILTER functions INCLUDE REGEX "tercet_[a-z_]+\\(")
list(FILTER functions EXCLUDE REGEX "^static ")
list(TRANSFORM functions REPLACE "^[^(]*[ *](tercet_[a-z_]+)\\(.*" "--undefined=\\1")

function(run)
  execute_process(COMMAND ${ARGN} RESULT_VARIABLE result)
  if(NOT result EQUAL 0)
    message(FATAL_ERROR "cannot create ${output}: ${ARGV0} has failed (${result})")
  endif()
endfunction()

# Without groups, the program's linker can't replace a section by one of another library.
run(${ld} -r --force-group-allocation ${functions} ${input} -o ${output}.o)
run(${objcopy} --wildcard --keep-global-symbol=tercet_* --remove-section=.llvmbc --remove-section=.llvmcmd ${output}.o)
file(REMOVE ${output}.new)
run(${ar} rcsD ${output}.new ${output}.o)
run(${CMAKE_COMMAND} -E copy_if_different ${output}.new ${output})
file(REMOVE ${output}.new ${output}.o)
