/* SPDX-License-Identifier: Apache-2.0 */
/* descriptor_filter.h - an internal mode of the binary, in which sdk/build.sh inspects and edits protoc's descriptor
 * set. Building a service therefore needs no interpreter and no protobuf library.
 *
 *   lockstep --descriptor-filter files <SET         print the name of each file, one per line
 *   lockstep --descriptor-filter packages <SET      the same for the package of each file that has one
 *   lockstep --descriptor-filter imports <SET       the same for the imports of each file
 *   lockstep --descriptor-filter http-rules <SET    print the name of each method that has a google.api.http option
 *   lockstep --descriptor-filter go-packages <SET   print GO_PACKAGE:NAME for each file; the option may be empty
 *   lockstep --descriptor-filter protobuf-c <SET    print a simplified set, for protobuf-c's code generator */
#ifndef LOCKSTEP_CLI_KIT_DESCRIPTOR_FILTER_H
#define LOCKSTEP_CLI_KIT_DESCRIPTOR_FILTER_H

/* If the arguments select this mode, run the filter and exit. Otherwise return. */
void descriptor_filter_main(int argc, char **argv);

#endif
